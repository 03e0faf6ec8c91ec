//! The ACL entries of one role, sorted by type and written in the syntax of rules.

use zwerm_access::{Action, Effect, PatternError, Subject};

use super::super::closure::{Dialect, expressible, topic_error};
use super::super::version::Version;
use super::file::{Acl, Role};
use crate::report::{Location, Report, Severity};
use crate::rules::{AclItem, Substitution};

/// Each list is in the order of evaluation.
#[derive(Debug, Clone, Default)]
pub(super) struct RoleAcls {
    pub(super) send: Vec<AclItem>,
    pub(super) receive: Vec<AclItem>,
    /// `subscribeLiteral`, which the plugin evaluates before the patterns.
    pub(super) literals: Vec<AclItem>,
    pub(super) patterns: Vec<AclItem>,
    pub(super) forbids_wildcards: bool,
}

/// Converts the roles of one file.
#[derive(Debug)]
pub(super) struct Converter<'a> {
    pub(super) location: &'a Location,
    pub(super) dialect: Dialect,
    /// Whether some entry in the file may deny a shared subscription.
    pub(super) denies_shared: bool,
}

impl Converter<'_> {
    pub(super) fn convert(&self, role: &Role, report: &mut Report) -> RoleAcls {
        let mut acls = RoleAcls { forbids_wildcards: !role.allows_wildcards, ..RoleAcls::default() };
        if acls.forbids_wildcards {
            let explanation = "Rules cannot forbid wildcards for one role. Its clients are denied # and the widest filters, but \
                 can use other wildcards for topics that they may read. mqtt.wildcard_subscriptions = false forbids \
                 wildcards for all clients.";
            report.note(
                Severity::Attention,
                self.location,
                format!("role {}, allowwildcardsubs", role.name),
                explanation,
            );
        }
        for acl in &role.acls {
            let (list, action) = match acl.kind.to_ascii_lowercase().as_str() {
                "publishclientsend" => (&mut acls.send, Action::Publish),
                "publishclientreceive" => (&mut acls.receive, Action::Subscribe),
                "subscribeliteral" => (&mut acls.literals, Action::Subscribe),
                "subscribepattern" => (&mut acls.patterns, Action::Subscribe),
                _ => continue,
            };
            // Versions of mosquitto disagree about which of two entries for the same topic counts.
            let is_denied = |other: &Acl| !other.allow && other.is(&acl.kind) && other.topic == acl.topic;
            let acl = Acl { allow: !role.acls.iter().any(is_denied), ..acl.clone() };
            let quote = format!("role {}, {} {}", role.name, acl.kind, acl.topic);
            let effect = if acl.allow { Effect::Allow } else { Effect::Deny };
            for subject in self.subjects(&acl, &quote, report) {
                let mut item = AclItem { location: self.location.clone(), effect, action, subject };
                // mosquitto 2.1 denies the request when it meets an invalid filter.
                if self.is_2_1() && matches!(topic_error(&item), Some(PatternError::Filter(_))) {
                    let explanation =
                        "This is not a valid topic filter. The entry denies everything that reaches it.";
                    report.note(Severity::Attention, self.location, &quote, explanation);
                    item = AclItem { effect: Effect::Deny, subject: Subject::Everything, ..item };
                }
                list.extend(expressible(item, &quote, report));
            }
        }
        acls
    }

    fn is_2_1(&self) -> bool {
        self.dialect.version == Some(Version::V2_1)
    }

    fn subjects(&self, acl: &Acl, quote: &str, report: &mut Report) -> Vec<Subject> {
        let mut note = |severity, explanation: &str| report.note(severity, self.location, quote, explanation);
        let subject = |substitution| self.dialect.subject(&acl.topic, substitution);
        let is_subscribe = acl.is("subscribePattern") || acl.is("subscribeLiteral");
        if acl.topic.starts_with("$CONTROL") {
            note(Severity::Differs, "zwerm has no $CONTROL topics. Manage users and roles with `zwerm ctl`.");
            return Vec::new();
        }
        if let Some(rest) = acl.topic.strip_prefix("$share/").filter(|_| is_subscribe) {
            let filter = rest.split_once('/').map(|(_, filter)| filter).or((rest == "#").then_some("#"));
            let is_exact = acl.allow && !self.denies_shared && self.dialect.version == Some(Version::V2_0);
            let filter = filter.filter(|_| is_exact);
            match filter {
                Some(_) => note(Severity::Differs, SHARED_IMPORTED),
                None => note(Severity::Attention, SHARED_LEFT_OUT),
            }
            return filter
                .map(|filter| self.dialect.subject(filter, Substitution::Nothing))
                .into_iter()
                .collect();
        }
        if acl.is("subscribeLiteral") {
            return vec![subject(Substitution::Nothing)];
        }
        // In mosquitto 2.0, the pattern `#` also covers subscriptions to topics that begin with `$`.
        let covers_all = self.dialect.version.map_or(!acl.allow, |version| version == Version::V2_0);
        if acl.is("subscribePattern") && acl.topic == "#" && covers_all {
            return vec![Subject::Everything];
        }
        let plain = subject(Substitution::Nothing);
        let substituted = subject(Substitution::Levels);
        match self.dialect.version {
            Some(Version::V2_1) => vec![substituted],
            None if plain != substituted => {
                note(Severity::Attention, UNKNOWN_VERSION);
                if acl.allow { Vec::new() } else { vec![plain, substituted] }
            }
            _ => vec![plain],
        }
    }
}

const SHARED_IMPORTED: &str = "Rules apply to the filter after the share name, so this also allows ordinary subscriptions to \
     that filter, and other share names.";
const SHARED_LEFT_OUT: &str = "Rules apply to the filter after the share name: a client can share a subscription exactly if it \
     may read all of its topics. This entry is left out. Permissions like this are imported with --version 2.0, unless the file \
     also denies shared subscriptions.";
const UNKNOWN_VERSION: &str = "mosquitto 2.1 substitutes %u and %c here, and 2.0 does not. Because the version is unknown, \
     permissions with them are left out and denials apply both ways. Import again with --version 2.0 or --version 2.1.";
