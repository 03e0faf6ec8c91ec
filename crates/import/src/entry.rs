//! Converts an entry of a first-match-wins ACL, as used by EMQX and RMQTT, to zwerm rules.
//!
//! Start at [`Entry::add_to`].

use zwerm_access::{Action, Effect, ImportedTopic, Lint, Subject};

use super::report::{Location, Report, Severity};
use super::rules::{AclItem, ClientMatch, Name, Role};

/// One ACL entry, independent of its file format.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) location: Location,
    /// The source text, for the report.
    pub(super) quote: String,
    pub(super) effect: Effect,
    pub(super) actions: Vec<Action>,
    /// The client conditions, any of which may match.
    pub(super) clients: Vec<ClientMatch>,
    /// The topics, any of which may match.
    pub(super) topics: Vec<ImportedTopic>,
    /// The conditions that zwerm cannot express.
    pub(super) inexpressible: Vec<String>,
}

impl Entry {
    /// Appends the entry's rules to a role. An allow rule with an unsupported condition is dropped, and a deny rule
    /// applies without it, so access never widens.
    pub(super) fn add_to(&self, role: &mut Role, report: &mut Report) {
        if !self.inexpressible.is_empty() {
            let inexpressible = self.inexpressible.join(", ");
            let explanation = match self.effect {
                Effect::Allow => format!(
                    "zwerm rules cannot express this condition: {inexpressible}. The allow rule would be wider \
                     without it, so it is not imported. Add the permissions that clients need to policy.toml."
                ),
                Effect::Deny => format!(
                    "zwerm rules cannot express this condition: {inexpressible}. The deny rule applies without it, \
                     so it denies more than before. Narrow it in policy.toml if necessary."
                ),
            };
            report.note(Severity::Attention, &self.location, &self.quote, explanation);
            if self.effect == Effect::Allow {
                return;
            }
        }
        for clients in &self.clients {
            for action in &self.actions {
                self.subjects(*action).into_iter().for_each(|(action, subject)| {
                    let Self { location, effect, .. } = self;
                    let item = AclItem { location: location.clone(), effect: *effect, action, subject };
                    self.add_rule(&item, clients, role, report);
                });
            }
        }
        if self.is_narrow_denial() {
            let explanation = "A client with a wider subscription, such as #, used to receive these messages anyway. In zwerm they \
                 are filtered out.";
            report.note(Severity::Differs, &self.location, &self.quote, explanation);
        }
    }

    /// Adds one rule. If it is invalid, a permission is left out and a denial is widened until it is valid.
    fn add_rule(&self, item: &AclItem, clients: &ClientMatch, role: &mut Role, report: &mut Report) {
        let checked = |item: &AclItem, clients: &ClientMatch| {
            let mut own = Role::default();
            own.add(std::slice::from_ref(item), clients);
            let mut lints = own.rules()?.into_iter().flat_map(|rule| rule.lints());
            // `zwerm ctl policy apply` would reject such a rule.
            match lints.find(|lint| matches!(lint, Lint::Error(_))) {
                Some(Lint::Error(problem)) => Err(item.location.error(problem)),
                Some(Lint::Warning(_)) | None => Ok(own),
            }
        };
        let problem = match checked(item, clients) {
            Ok(own) => return role.append(own),
            Err(error) => error.problem,
        };
        if item.effect == Effect::Allow {
            let explanation =
                format!("This allow rule is not imported, because zwerm cannot express it: {problem}.");
            return report.note(Severity::Attention, &self.location, &self.quote, explanation);
        }
        // As a pattern, a name with a * matches itself and more.
        let as_pattern = |name: &Option<Name>| {
            name.clone().map(|(Name::Exactly(name) | Name::Like(name))| Name::Like(name))
        };
        let similar = ClientMatch {
            user: as_pattern(&clients.user),
            client_id: as_pattern(&clients.client_id),
            ..clients.clone()
        };
        let anyone = ClientMatch::default();
        let everything = AclItem { subject: Subject::Everything, ..item.clone() };
        let wider = [(item, &similar), (item, &anyone), (&everything, &similar), (&everything, &anyone)];
        role.append(
            wider.into_iter().find_map(|(item, clients)| checked(item, clients).ok()).unwrap_or_default(),
        );
        let explanation = format!(
            "This deny rule now covers more clients or topics, because zwerm cannot express it: {problem}. Narrow it \
             in policy.toml."
        );
        report.note(Severity::Access, &self.location, &self.quote, explanation);
    }

    /// Returns the rule subjects for its topics and this action.
    fn subjects(&self, action: Action) -> Vec<(Action, Subject)> {
        if self.topics.contains(&ImportedTopic::All) {
            return vec![(action, Subject::Everything)];
        }
        self.topics.iter().flat_map(|topic| topic.subjects(self.effect, action)).collect()
    }

    /// Returns whether it denies topics that a wider subscription could include. Wildcards do not match topics that
    /// begin with `$`.
    fn is_narrow_denial(&self) -> bool {
        let is_narrow = |topic: &ImportedTopic| matches!(topic, ImportedTopic::Filter(filter) if !filter.starts_with('$'));
        self.effect == Effect::Deny
            && self.actions.iter().any(|action| matches!(action, Action::All | Action::Subscribe))
            && !self.topics.contains(&ImportedTopic::All)
            && self.topics.iter().any(is_narrow)
    }
}
