//! Computes whether the rules allow all, part or none of the topics that a filter matches. The result is exact, even if
//! only a combination of rules covers the filter.
//!
//! The search walks the topic space level by level. At each level it branches on every name that a rule has there, plus
//! one case for all other names, and keeps only the rules that still match. A branch ends when all remaining rules
//! agree. Start at [`Coverage::evaluate`].

use std::collections::{BTreeMap, BTreeSet};

use zwerm_wire::filter_levels::{Level, covers, intersects};

use crate::filter::text;

/// The maximum number of rule visits for one subscription. Even lists with thousands of rules normally need only a few
/// per rule.
const MAX_RULE_VISITS: usize = 200_000;

/// One topic pattern of a rule, without the levels already consumed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RulePattern<'a> {
    /// The caller's index of the rule.
    pub(crate) rule: usize,
    pub(crate) allows: bool,
    pub(crate) levels: &'a [Level<'a>],
}

impl RulePattern<'_> {
    /// Returns the pattern after consuming one level, or `None` if it has no level left.
    fn advance(&self) -> Option<Self> {
        match self.levels.split_first()? {
            (Level::Rest, _) => Some(*self),
            (_, levels) => Some(Self { levels, ..*self }),
        }
    }
}

/// How much of a filter the rules allow.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    /// Some of the rules that allow part of the filter. The search may stop before finding all of them.
    pub(crate) allowed: BTreeSet<usize>,
    pub(crate) denied: Option<Denial>,
}

/// The reason a filter is not fully allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Denial {
    /// `part` is denied by `rule`, or by default if `rule` is `None`.
    Part { rule: Option<usize>, part: String },
    /// The search exceeded its work limit.
    TooComplex,
}

struct Walk<'a> {
    found: Coverage,
    /// Whether to keep searching for an allowed part after finding a denied one.
    find_allowed: bool,
    visits: usize,
    /// The levels consumed so far.
    path: Vec<&'a Level<'a>>,
}

/// Replaces `#` after an empty first level, where `#` would include the empty topic, which does not exist.
const ONE_OR_MORE_LEVELS: &[Level<'static>] = &[Level::Any, Level::Rest];

impl Coverage {
    /// Evaluates the filter `filter` against `patterns` in order, denying by default. Stops at the first denied part or, if
    /// `find_allowed` is set, once an allowed part has been found too.
    pub(crate) fn evaluate<'a>(
        filter: &'a [Level<'a>],
        patterns: Vec<RulePattern<'a>>,
        find_allowed: bool,
    ) -> Self {
        let mut walk = Walk { found: Self::default(), find_allowed, visits: 0, path: Vec::new() };
        walk.visit(filter, patterns);
        walk.found
    }
}

impl<'a> Walk<'a> {
    fn is_done(&self) -> bool {
        match self.found.denied {
            Some(Denial::TooComplex) => true,
            Some(Denial::Part { .. }) => !self.find_allowed || !self.found.allowed.is_empty(),
            None => false,
        }
    }

    /// Evaluates the rest of the filter against the rest of the patterns.
    fn visit(&mut self, filter: &'a [Level<'a>], mut patterns: Vec<RulePattern<'a>>) {
        self.visits += patterns.len() + 1;
        if self.visits > MAX_RULE_VISITS {
            self.found.denied = Some(Denial::TooComplex);
        }
        if self.is_done() {
            return;
        }
        let first = self.path.is_empty();
        patterns.retain(|pattern| intersects(pattern.levels, filter, first));
        let covering = patterns
            .iter()
            .position(|pattern| covers(pattern.levels.iter().cloned(), filter.iter().cloned(), first));
        // Patterns after one that covers the whole filter can never decide.
        patterns.truncate(covering.map_or(patterns.len(), |at| at + 1));
        let last = patterns.last().filter(|_| covering.is_some()).copied();
        let allows = last.is_some_and(|pattern| pattern.allows);
        if patterns.iter().all(|pattern| pattern.allows == allows) {
            return self.record(last, filter);
        }
        self.branch(filter, &patterns);
    }

    /// Branches on the next level. Patterns that cannot match have already been removed.
    fn branch(&mut self, filter: &'a [Level<'a>], patterns: &[RulePattern<'a>]) {
        let Some((level, rest)) = filter.split_first() else { return };
        if let Level::Name(_) = level {
            return self.descend(level, rest, patterns.iter().filter_map(RulePattern::advance).collect());
        }
        let rest = if *level == Level::Rest {
            self.visit(&[], patterns.to_vec());
            filter
        } else {
            rest
        };
        // Keep the positions, so that rule order can be restored when named and wildcard patterns are merged.
        let mut by_name = BTreeMap::new();
        let mut wildcards = Vec::new();
        for (at, pattern) in patterns.iter().enumerate() {
            let (Some(head), Some(left)) = (pattern.levels.first(), pattern.advance()) else { continue };
            let group = match head {
                Level::Name(name) => &mut by_name.entry(&**name).or_insert_with(|| (head, Vec::new())).1,
                Level::Any | Level::Rest => &mut wildcards,
            };
            group.push((at, left));
        }
        let first = self.path.is_empty();
        for (name, (level, mut patterns)) in by_name {
            let rest = match rest {
                [Level::Rest] if first && name.is_empty() => ONE_OR_MORE_LEVELS,
                rest => rest,
            };
            if self.is_done() {
                return;
            }
            patterns.extend(&wildcards);
            patterns.sort_unstable_by_key(|(at, _)| *at);
            self.descend(level, rest, patterns.into_iter().map(|(_, pattern)| pattern).collect());
        }
        self.descend(&Level::Any, rest, wildcards.into_iter().map(|(_, pattern)| pattern).collect());
    }

    /// Descends into one level: a name, or `+` for all names that no pattern has there.
    fn descend(&mut self, level: &'a Level<'a>, rest: &'a [Level<'a>], patterns: Vec<RulePattern<'a>>) {
        self.path.push(level);
        self.visit(rest, patterns);
        self.path.pop();
    }

    fn record(&mut self, pattern: Option<RulePattern<'a>>, filter: &'a [Level<'a>]) {
        match pattern {
            Some(pattern) if pattern.allows => {
                self.found.allowed.insert(pattern.rule);
            }
            // Only the first denied part is reported.
            _ if self.found.denied.is_some() => {}
            pattern => {
                let part = text(self.path.iter().copied().chain(filter));
                self.found.denied = Some(Denial::Part { rule: pattern.map(|pattern| pattern.rule), part });
            }
        }
    }
}
