//! The questions that the service has recently allowed. Asking one again shows whether the service works.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Any of them may have been revoked since, so one is not enough.
const MAX_QUESTIONS: usize = 8;

/// A few distinct questions, the most promising first. A new one displaces the least promising.
#[derive(Debug)]
pub(super) struct RecentlyAllowed<T>(Mutex<VecDeque<T>>);

impl<T: Clone + PartialEq> RecentlyAllowed<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn record(&self, question: T) {
        let mut questions = self.0.lock();
        questions.retain(|known| *known != question);
        questions.truncate(MAX_QUESTIONS - 1);
        questions.push_front(question);
    }

    /// Returns the question to try. The others have their turn before it is returned again, unless it is recorded anew.
    pub(super) fn take_turn(&self) -> Option<T> {
        let mut questions = self.0.lock();
        let question = questions.pop_front()?;
        questions.push_back(question.clone());
        Some(question)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_distinct_questions_take_turns() {
        let allowed = RecentlyAllowed::new();
        assert_eq!(allowed.take_turn(), None);
        (0..10).chain([5, 5]).for_each(|question| allowed.record(question));
        let turns: Vec<_> = (0..9).filter_map(|_| allowed.take_turn()).collect();
        assert_eq!(turns, [5, 9, 8, 7, 6, 4, 3, 2, 5]);
    }
}
