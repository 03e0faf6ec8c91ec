//! Inserts the acceptable rows of a batch and finds the others, in one round trip.
//!
//! An anonymous PL/pgSQL block inserts a few rows at a time, and those of a failed group one by one. It cannot have parameters,
//! so the rows reach it through one cursor, and the errors return through another. Start at [`Sift::execute`].

use futures::FutureExt as _;
use futures::future::join3;
use zwerm_connector::{Rejections, SendError, Sifting};

use crate::array::{Array, Encoding, parameters};
use crate::columns::{Layout, Row};
use crate::connection::{Connection, get, limited};
use crate::errors;
use crate::settings::{Settings, literal};

/// The rows in one subtransaction.
const GROUP_ROWS: usize = 16;
/// The conditions that `errors` can blame on a row. Any other error fails the whole batch.
const ROW_ERRORS: &str =
    "data_exception OR integrity_constraint_violation OR program_limit_exceeded OR raise_exception";

/// The statements for one table.
pub(crate) struct Sift {
    cursor: String,
    block: String,
}

impl Sift {
    /// `insert` returns the statement for a list of arrays, with a clause that precedes its last `WHERE`.
    pub(crate) fn new(
        layout: &Layout,
        encodings: &[Encoding],
        insert: impl Fn(&str, &str) -> String,
    ) -> Self {
        let list = |separator: &str, item: &dyn Fn(usize, Encoding) -> String| {
            (1..).zip(encodings).map(|(n, encoding)| item(n, *encoding)).collect::<Vec<_>>().join(separator)
        };
        let slices = list(", ", &|n, _| format!("(${n})[low:low + {GROUP_ROWS} - 1]"));
        let variables =
            list(" ", &|n, encoding| format!("a{n} {0}[]; r{n} {0}[];", encoding.element().name()));
        let group = list(", ", &|n, _| format!("a{n}"));
        let keep_row = list(" ", &|n, _| format!("r{n} := array_append(r{n}, a{n}[i]);"));
        let [insert_group, insert_row, retry_row] = [
            group.clone(),
            list(", ", &|n, _| format!("a{n}[i:i]")),
            list(", ", &|n, _| format!("r{n}[i:i]")),
        ]
        .map(|arrays| insert(&arrays, "INTO STRICT is_unaltered"));
        let mapped = layout.columns.iter().map(|(name, _)| literal(name)).collect::<Vec<_>>().join(", ");
        // An exhausted sequence and a column that nothing fills are not the fault of a row.
        // Each rejected row is tried again at the end, because the cause may have been an outage that has ended meanwhile.
        // Storing it then would change the order, so the block fails instead.
        let body = format!(
            "#variable_conflict use_column
            DECLARE
                groups refcursor := 'zwerm_batch'; result refcursor := 'zwerm_rejected';
                low int; is_unaltered boolean; is_settled boolean := true;
                indexes int[] := '{{}}'; empty_column text; codes text[]; messages text[]; {variables}
            BEGIN
                LOOP
                    FETCH groups INTO low, {group};
                    EXIT WHEN NOT FOUND;
                    BEGIN {insert_group};
                    EXCEPTION WHEN {ROW_ERRORS} THEN
                        FOR i IN 1..cardinality(a1) LOOP
                            BEGIN {insert_row};
                            EXCEPTION WHEN {ROW_ERRORS} THEN
                                indexes := array_append(indexes, low + i - 2); {keep_row}
                            END;
                        END LOOP;
                    END;
                END LOOP;
                FOR i IN 1..cardinality(indexes) LOOP
                    BEGIN {retry_row}; is_settled := false;
                    EXCEPTION WHEN {ROW_ERRORS} THEN
                        GET STACKED DIAGNOSTICS empty_column = COLUMN_NAME;
                        IF SQLSTATE = '2200H' OR (SQLSTATE = '23502' AND empty_column NOT IN ('', {mapped})) THEN
                            RAISE;
                        END IF;
                        codes := array_append(codes, SQLSTATE); messages := array_append(messages, SQLERRM);
                    END;
                END LOOP;
                IF NOT is_settled THEN RAISE 'a row was accepted only after later ones'; END IF;
                OPEN result FOR SELECT * FROM unnest(indexes, codes, messages);
            END"
        );
        Self {
            cursor: format!(
                "DECLARE zwerm_batch NO SCROLL CURSOR FOR \
                 SELECT low, {slices} FROM generate_series(1, cardinality($1), {GROUP_ROWS}) AS low"
            ),
            block: format!("DO {}", literal(&body)),
        }
    }

    /// Commits the rows that are not returned, unless it is a dry run.
    pub(crate) async fn execute(
        &self,
        connection: &Connection,
        settings: &Settings,
        encodings: &[Encoding],
        rows: &[Row],
        sifting: Sifting,
    ) -> Result<Rejections, SendError> {
        let mut rejections = Vec::new();
        let mut sent: Vec<usize> = (0..rows.len()).collect();
        let encode =
            |indexes: &[usize]| Array::encode_rows(encodings, &indexes.iter().map(|index| &rows[*index]));
        let arrays = encode(&sent).or_else(|_| {
            sent.retain(|index| encode(&[*index]).map_err(|cause| rejections.push((*index, cause))).is_ok());
            encode(&sent)
        });
        let arrays = arrays.map_err(SendError::Unconvertible)?;
        let parameters = parameters(&arrays, encodings);
        let client = &connection.client;
        let requests = join3(
            client.query_typed(&self.cursor, &parameters),
            client.batch_execute(&self.block),
            client.query_typed("FETCH ALL FROM zwerm_rejected", &[]),
        )
        .map(|(declared, inserted, fetched)| declared.and(inserted).and(fetched));
        let end = if sifting == Sifting::Store { "COMMIT" } else { "ROLLBACK" };
        let result = limited(connection.transaction(requests, end)).await.map_err(SendError::TimedOut)?;
        let password = connection.password.as_ref();
        for row in result.map_err(|error| errors::from_insert(&error, &settings.layout, password))? {
            let rejection = errors::of_row(&get::<String>(&row, 1)?, &get::<String>(&row, 2)?, password);
            rejections.extend(sent.get(get::<i32>(&row, 0)? as usize).map(|index| (*index, rejection)));
        }
        rejections.sort_by_key(|(index, _)| *index);
        Ok(rejections)
    }
}
