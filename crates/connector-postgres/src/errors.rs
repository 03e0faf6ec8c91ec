//! Decides from a SQLSTATE code whether an error lies in a row, will pass, or needs an operator.
//!
//! A row is skipped only for the codes in [`cause`], so an unknown error never loses data.

use std::error::Error as _;
use std::io;

use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};
use zwerm_connector::{Failure, FailureKind, Rejection, Secret, SendError};

use crate::columns::Layout;

/// The longest message of a server that is passed on. It may quote a whole value.
const MAX_MESSAGE_CHARS: usize = 300;

// These remedies apply only to the sink.
pub(crate) const DISABLE_TLS: &str = "; enable TLS on the server, or set tls = false";
pub(crate) const GRANT_INSERT: &str = "; the user needs INSERT on the table, and SELECT on the columns of idempotency_key, and row-level security must allow the row";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The text is the reason in the metrics.
    Row(&'static str),
    Temporary,
    Configuration,
}

/// `routine` is the function of the server that reported the error.
fn cause(code: &str, routine: &str) -> Cause {
    match (code, code.get(..2).unwrap_or_default()) {
        // A sequence or the transaction IDs are used up. These codes are in the classes of row errors, but affect every row.
        ("2200H", _) => Cause::Configuration,
        ("54000", _) if matches!(routine, "GetNewTransactionId" | "GetNewMultiXactId") => {
            Cause::Configuration
        }
        (_, "22") => Cause::Row("invalid_value"),
        (_, "23") => Cause::Row("constraint_violation"),
        (_, "54") => Cause::Row("too_large"),
        ("P0001", _) => Cause::Row("rejected_by_trigger"),
        // A connection, a transaction's state (such as read-only), a deadlock, resources, locks, a shutdown, or I/O.
        (_, "08" | "25" | "40" | "53" | "57" | "58") | ("55P03" | "55006", _) => Cause::Temporary,
        _ => Cause::Configuration,
    }
}

fn cause_of(error: &DbError) -> Cause {
    cause(error.code().code(), error.routine().unwrap_or_default())
}

/// Converts the error of an insert.
pub(crate) fn from_insert(error: &Error, layout: &Layout, password: Option<&Secret>) -> SendError {
    let Some(reported) = error.as_db_error() else { return failure(error, password).into() };
    let lacks_column = *reported.code() == SqlState::NOT_NULL_VIOLATION
        && reported.column().is_some_and(|column| !layout.contains(column));
    match cause_of(reported) {
        Cause::Row(_) if lacks_column => {
            let remedy = "give that column a default, or add it to columns";
            Failure::configuration(format!("{}; {remedy}", describe(error, password))).into()
        }
        Cause::Row(reason) if reported.routine() == Some("ExecFindPartition") => {
            SendError::Denied(Rejection::new(reason, describe(error, password)))
        }
        Cause::Temporary if *reported.code() == SqlState::QUERY_CANCELED => {
            SendError::TimedOut(failure(error, password))
        }
        Cause::Row(reason) => SendError::Rejected(Rejection::new(reason, describe(error, password))),
        Cause::Temporary | Cause::Configuration => failure(error, password).into(),
    }
}

/// Converts an error that the server has caught for one row, while it accepted a later one.
pub(crate) fn of_row(code: &str, message: &str, password: Option<&Secret>) -> Rejection {
    let reason = if let Cause::Row(reason) = cause(code, "") { reason } else { "invalid_value" };
    Rejection::new(reason, describe_text(message, Some(code), password))
}

/// Converts an error that no message is to blame for.
pub(crate) fn failure(error: &Error, password: Option<&Secret>) -> Failure {
    let text = describe(error, password);
    let (kind, remedy) = match error.as_db_error() {
        Some(reported) if cause_of(reported) == Cause::Temporary => (FailureKind::Temporary, ""),
        Some(reported) => (FailureKind::Configuration, remedy(reported.code().code())),
        None if text.contains("does not support TLS") => (FailureKind::Configuration, DISABLE_TLS),
        None if text.contains("certificate") => {
            (FailureKind::Configuration, "; check the host name in url, and the settings ca, cert and key")
        }
        None if text.contains("password missing") => (FailureKind::Configuration, "; set password_file"),
        None if error.is_closed() || error.source().is_some_and(|source| source.is::<io::Error>()) => {
            (FailureKind::Temporary, "")
        }
        None => (FailureKind::Configuration, ""),
    };
    Failure::new(kind, text + remedy)
}

/// Returns whether a connection is useless after this error. One to a server that has become read-only is.
pub(crate) fn ends_connection(error: &Error) -> bool {
    error.as_db_error().is_none_or(|reported| {
        reported.parsed_severity() != Some(Severity::Error)
            || *reported.code() == SqlState::READ_ONLY_SQL_TRANSACTION
    })
}

fn remedy(code: &str) -> &'static str {
    match code {
        "28P01" => "; check the user in url, and password_file",
        "28000" => "; check the user in url, and the server's pg_hba.conf",
        "3D000" => "; create the database, or correct url",
        "42501" => GRANT_INSERT,
        _ => "",
    }
}

/// The server's detail and context are left out, because they list the contents of rows.
pub(crate) fn describe(error: &Error, password: Option<&Secret>) -> String {
    let (text, code) = match (error.as_db_error(), error.source()) {
        (Some(reported), _) => (reported.message().to_owned(), Some(reported.code().code())),
        (None, Some(source)) => (format!("{error}: {source}"), None),
        (None, None) => (error.to_string(), None),
    };
    describe_text(&text, code, password)
}

fn describe_text(text: &str, code: Option<&str>, password: Option<&Secret>) -> String {
    let clean = |text: &str, limit: usize| -> String {
        let text = password.map_or_else(|| text.to_owned(), |password| password.redact(text));
        text.chars().take(limit).map(|char| if char.is_control() { ' ' } else { char }).collect()
    };
    let code = code.map(|code| format!(" (SQLSTATE {})", clean(code, 5))).unwrap_or_default();
    format!("PostgreSQL: {}{code}", clean(text, MAX_MESSAGE_CHARS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_in_a_row_skip_it() {
        for code in ["22P02", "22001", "23505", "23514", "54000", "P0001"] {
            assert!(matches!(cause(code, "index_form_tuple"), Cause::Row(_)), "{code}");
        }
        for code in ["08006", "25006", "40P01", "53100", "55P03", "57P01", "57014", "58030"] {
            assert_eq!(cause(code, ""), Cause::Temporary, "{code}");
        }
        for code in ["28P01", "42P01", "42703", "42501", "0A000", "2200H", "XX000", "P0002", ""] {
            assert_eq!(cause(code, ""), Cause::Configuration, "{code}");
        }
        assert_eq!(cause("54000", "GetNewTransactionId"), Cause::Configuration);
    }
}
