//! Checks in simulation that messages are held back only for a comparison that is still useful.

use super::{LeaderCheck, Leadership};

impl LeaderCheck {
    pub(crate) fn recompute(&self, term: u64) {
        let outdated = self.unchecked.filter(|it| it.term < term);
        assert_eq!(outdated, None, "recomputed unchecked leader in term {term}");
        for message in &self.held {
            let sender = Leadership { term: message.term, leader: message.from };
            assert_eq!(self.unchecked, Some(sender), "recomputed sender of an unchecked message");
        }
    }
}
