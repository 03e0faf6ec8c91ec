//! Collects EMQX's PostgreSQL and HTTP authenticators and authorization sources.
//!
//! zwerm has one backend of each kind, and asks PostgreSQL first. `authentication.rs` and `authorization.rs` decide which
//! entries of EMQX's chains fit that order. Start at [`External`].

mod http;
mod part;
mod postgres;
mod tls;

use std::path::Path;

use self::part::Backend;
use super::mounts;
use super::settings::{Settings, is_on, seconds};
use crate::backends::{Backends, Database, MAX_TIMEOUT_S};
use crate::report::{Report, Severity};
use crate::section::Section;
use crate::tree::Value;

/// The reason why PostgreSQL cannot follow HTTP in a chain.
pub(super) const AFTER_HTTP: &str = "it follows an HTTP service, which zwerm asks last";
const ROW_DIFFERENCES: &str = "Rows apply to the topics of a subscription, and not to the text of its filter. One that they allow only in \
    part is denied, or delivers only that part if the policy has wide_subscriptions = \"filter\". For a topic that begins with $, a \
    leading wildcard always matches in a row that denies, and + never does in one that allows. A row with a $share prefix is invalid.";

/// The backends that have been imported so far.
#[derive(Debug, Default)]
pub(super) struct External {
    postgres: Backend<Database>,
    http: Backend<http::Authority>,
    /// The longest `request_timeout`.
    timeout_s: u32,
    output: Backends,
}

impl External {
    /// Adds an authenticator of these listeners, or returns the reason why it cannot be imported.
    pub(super) fn add_login(
        &mut self,
        authenticator: &Value,
        listeners: &[String],
        settings: &Settings,
        report: &mut Report,
    ) -> Result<(), String> {
        check_unconditional(authenticator)?;
        match authenticator.text_of("backend") {
            Some("http") => self.http.add_login(http::login(authenticator, settings)?, listeners)?,
            _ => self.postgres.add_login(postgres::login(authenticator, settings)?, listeners)?,
        }
        if ["${username}", "${clientid}"].iter().all(|placeholder| mentions(authenticator, placeholder)) {
            let explanation = "A client without a user name is not looked up, because this authenticator also uses ${username}.";
            report.note(Severity::Differs, &settings.location(authenticator), "authentication", explanation);
        }
        self.record(authenticator, settings, report);
        Ok(())
    }

    /// Adds an authorization source after all authenticators, or returns the reason why it cannot be imported.
    pub(super) fn add_acl(
        &mut self,
        source: &Value,
        settings: &Settings,
        report: &mut Report,
    ) -> Result<(), String> {
        check_unconditional(source)?;
        match source.text_of("type") {
            Some("http") => self.http.add_acl(http::acl(source, settings)?)?,
            _ if self.http.has_acl() => return Err(AFTER_HTTP.to_owned()),
            _ => {
                self.postgres.add_acl(postgres::acl(source, settings)?)?;
                report.note(Severity::Differs, &settings.location(source), "ACL rows", ROW_DIFFERENCES);
            }
        }
        self.record(source, settings, report);
        Ok(())
    }

    fn record(&mut self, source: &Value, settings: &Settings, report: &mut Report) {
        if let Some(url) = source.text_of("url") {
            self.output.reserve_port(url);
            self.timeout_s =
                self.timeout_s.max(source.text_of("request_timeout").and_then(seconds).unwrap_or(5));
        }
        if tls::is_unverified(source) {
            let explanation = "zwerm always verifies the certificate of the server. For a private CA, set `ca` in zwerm.toml.";
            report.note(Severity::Attention, &settings.location(source), "ssl.verify", explanation);
        }
    }

    pub(super) fn has_login(&self) -> bool {
        self.postgres.has_login() || self.http.has_login()
    }

    pub(super) fn has_acl_service(&self) -> bool {
        self.http.has_acl()
    }

    /// Returns whether the clients of a listener would bypass an authorization source. zwerm applies a backend's logins and
    /// its permissions at the same listeners.
    pub(super) fn is_bypassed_at(&self, listener: &str) -> bool {
        self.postgres.has_acl() && !self.postgres.applies_to(listener)
            || self.http.has_acl() && !self.http.applies_to(listener)
    }

    /// Builds the tables for a configuration with these listeners. `dir` is the directory that their files will be in.
    pub(super) fn finish(self, listeners: &[&str], settings: &Settings, dir: &Path) -> Backends {
        let Self { postgres, http, timeout_s, mut output } = self;
        if let Some(database) = postgres.connection() {
            let section = output.postgres_section(database, dir);
            output.sections.extend(postgres.complete(section, listeners));
        }
        if let Some(ca) = http.connection() {
            let mut section = Section::new("[auth.http]");
            section.set_some("ca", ca.as_ref().map(|ca| output.path_of(ca, "http.ca", dir)));
            section.set("timeout", timeout_s.clamp(1, MAX_TIMEOUT_S));
            output.sections.extend(http.complete(section, listeners));
        }
        Backends { include_mount_point: mounts::is_included(settings), ..output }
    }
}

fn check_unconditional(source: &Value) -> Result<(), String> {
    if source.text_of("precondition").is_some_and(is_on) {
        return Err("zwerm cannot evaluate its precondition".to_owned());
    }
    Ok(())
}

/// Returns whether a text in a value contains `part`.
fn mentions(value: &Value, part: &str) -> bool {
    value.text().is_some_and(|text| text.contains(part))
        || value.members().is_some_and(|members| members.values().any(|member| mentions(member, part)))
}
