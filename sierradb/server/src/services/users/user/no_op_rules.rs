//! Detects `ACL SETUSER` rules that would silently have no effect.
//!
//! Stored ACL lines are not checked, because files from older releases and from Redis must still load.

use bytes::Bytes;
use sierradb_protocol::command::Entry;

use super::{EMPTY_CATEGORIES, RuleError, StreamRule, User, literal_prefix};

impl User {
    /// Refuses `rule` if it would have no effect. `earlier` and `later` are the other rules of its request.
    pub(super) fn reject_no_op(
        &self,
        rule: &[u8],
        earlier: &[Bytes],
        later: &[Bytes],
    ) -> Result<(), RuleError> {
        if let Ok(Some(new)) = StreamRule::parse(rule) {
            return self.reject_covered_pattern(&new, earlier, later);
        }
        let is_empty = |name: &[u8]| EMPTY_CATEGORIES.iter().any(|it| it.as_bytes() == name);
        match rule.to_ascii_lowercase().as_slice() {
            b"sanitize-payload" | b"skip-sanitize-payload" => Err(RuleError::Sanitize),
            [b'+', b'@', name @ ..] if is_empty(name) => Err(RuleError::EmptyCategory),
            [b'-', name @ ..]
                if Entry::find(name).is_some_and(|it| it.spec.runs_before_login()) =>
            {
                Err(RuleError::AlwaysAllowed)
            }
            _ => Ok(()),
        }
    }

    /// Refuses a stream pattern that an existing wider pattern already covers. It was probably meant to restrict the
    /// user, but patterns only add access.
    fn reject_covered_pattern(
        &self,
        new: &StreamRule,
        earlier: &[Bytes],
        later: &[Bytes],
    ) -> Result<(), RuleError> {
        if self.streams.contains(new) {
            return Ok(());
        }
        let patterns = |rules: &[Bytes]| -> Vec<StreamRule> {
            rules.iter().filter_map(|rule| StreamRule::parse(rule).ok()?).collect()
        };
        for wider in self.streams.iter().filter(|wider| wider.includes(new)) {
            let (earlier, later) = (patterns(earlier), patterns(later));
            // A redundant pattern is accepted only if this request also contains the wider pattern. Even then, refuse
            // it if it comes after the wider pattern and appears meant to narrow it, as in `~* ~order-*`.
            let is_named = earlier.iter().chain(&later).any(|it| it.glob == wider.glob);
            let restricts = wider.glob == "*" || new.only.is_some();
            if !is_named || (restricts && wider.only.is_none() && earlier.contains(wider)) {
                return Err(RuleError::Included(wider.text()));
            }
        }
        Ok(())
    }
}

impl StreamRule {
    /// Whether this rule provably allows everything that `other` allows.
    fn includes(&self, other: &Self) -> bool {
        let head = self.glob.strip_suffix('*').map(str::as_bytes);
        let is_above =
            |head| literal_prefix(head) == head && other.glob.as_bytes().starts_with(head);
        (self.only.is_none() || self.only == other.only)
            && (self.glob == other.glob || head.is_some_and(is_above))
    }
}
