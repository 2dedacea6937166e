//! P36: the model of the ACL users that all nodes share.
//!
//! Every change either deletes a user or gives the user a unique key pattern, called the change's *grant*. The grants
//! in a node's `ACL LIST` therefore reveal which changes the node has applied. Such a [`UserGrants`] must result from a
//! prefix of a total order of all changes, in which each change follows every change acknowledged before it was sent.
//! The view must also include the changes that the node is required to have applied by now. A change without a reply
//! may take effect at any later time, or never.
//!
//! [`storage`] reads the same users from the internal log records and from a node's users file.

pub mod storage;

use std::collections::{BTreeMap, BTreeSet};

use crate::violation::{CheckResult, require};

/// The names of the users that the model tracks.
pub const USERS: [&str; 4] = ["team0", "team1", "temp0", "temp1"];

/// The name prefix of other users that only serve to test sharing.
pub const AUXILIARY: &str = "aux-";

/// Prefix of the `~grant-N` key patterns. Each simulated change adds such a pattern to a user, with a unique `N` that
/// identifies the change.
pub const GRANT: &str = "~grant-";

/// The numbers in a user's `~grant-N` patterns. An empty set means that the user does not exist.
pub type Grants = BTreeSet<u64>;

/// The tracked users and their `~grant-N` patterns, as found on a node, in a users file or in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UserGrants(BTreeMap<String, Grants>);

/// The effect of a change on its user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Adds the key pattern `~grant-N` with this number, and creates the user if necessary.
    Add(u64),
    /// Replaces all of the user's `~grant-N` patterns. An empty set deletes the user.
    Replace(Grants),
}

/// A change to a shared user that was sent and not rejected.
#[derive(Debug, Clone)]
pub struct Change {
    /// The name of the changed user.
    pub user: &'static str,
    /// The effect on the user.
    pub effect: Effect,
    /// The server that received the change, or `None` if this entry only records the user's state when the history
    /// began.
    pub via: Option<ServerBoot>,
    /// When the change was sent.
    pub sent_ms: u64,
    /// When the change was acknowledged.
    pub acked_ms: Option<u64>,
}

/// Identifies one boot of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerBoot {
    /// The machine number.
    pub machine: usize,
    /// How many times the machine's disk had been replaced before this boot.
    pub disk: u32,
    /// The machine's boot count.
    pub boot: u64,
}

/// The changes to shared users since the last database restore or recovery, keyed by change number.
#[derive(Debug, Default)]
pub struct History {
    changes: BTreeMap<u64, Change>,
    next: u64,
}

impl UserGrants {
    /// Parses the tracked users and their grants from ACL lines, ignoring other users.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let user = |line: &str| {
            let mut words = line.strip_prefix("user ")?.split(' ');
            let name = words.next().filter(|name| USERS.contains(name))?;
            let grants = words.filter_map(|word| word.strip_prefix(GRANT)?.parse().ok());
            Some((name.to_owned(), grants.collect()))
        };
        Self(lines.into_iter().filter_map(user).collect())
    }

    fn grants(&self, user: &str) -> Grants {
        self.0.get(user).cloned().unwrap_or_default()
    }
}

impl Change {
    fn precedes(&self, other: &Self) -> bool {
        other.via.is_some() && self.acked_ms.is_some_and(|acked_ms| acked_ms <= other.sent_ms)
    }

    fn is_shown_in(&self, view: &UserGrants) -> bool {
        let Some(shown) = view.0.get(self.user) else { return false };
        match &self.effect {
            Effect::Add(grant) => shown.contains(grant),
            Effect::Replace(grants) => !grants.is_disjoint(shown),
        }
    }
}

impl History {
    /// Restarts the history: forgets all changes, and records `view` as the database's users from `since_ms` on.
    pub fn begin(&mut self, view: &UserGrants, since_ms: u64) {
        self.changes.clear();
        for user in USERS {
            let effect = Effect::Replace(view.grants(user));
            self.add(|_| Change { user, effect, via: None, sent_ms: 0, acked_ms: Some(since_ms) });
        }
    }

    /// Forgets all changes, so that `check` accepts any users until the next [`History::begin`].
    pub fn clear(&mut self) {
        self.changes.clear();
    }

    /// Returns whether `begin` has recorded the initial users since the history was last cleared.
    pub fn has_begun(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Records a change that is about to be sent. Returns the change's number, which is also the `N` in its `~grant-N`
    /// pattern.
    pub fn add(&mut self, change: impl FnOnce(u64) -> Change) -> u64 {
        self.next += 1;
        self.changes.insert(self.next, change(self.next));
        self.next
    }

    /// Records that a change was acknowledged.
    pub fn acknowledge(&mut self, number: u64, now_ms: u64) {
        self.changes.entry(number).and_modify(|change| change.acked_ms = Some(now_ms));
    }

    /// Records that a change will never take effect.
    pub fn refuse(&mut self, number: u64) {
        self.changes.remove(&number);
    }

    /// Checks `view`, the users found on `holder`. The view must reflect every acknowledged change for which `is_due`
    /// returns true.
    ///
    /// # Errors
    /// Fails if no valid order of the changes produces `view`.
    pub fn check(
        &self,
        holder: &str,
        view: &UserGrants,
        is_due: impl Fn(&Change) -> bool,
    ) -> CheckResult {
        let is_certain = |it: &Change| {
            it.acked_ms.is_some() && is_due(it) || it.via.is_some() && it.is_shown_in(view)
        };
        let latest = self.changes.values().filter(|it| is_certain(it)).max_by_key(|it| it.sent_ms);
        // A node that has not caught up with a restore or a recovery may have any users.
        let Some(latest) = latest else { return Ok(()) };
        let is_applied = |it: &Change| it.via.is_none() || is_certain(it) || it.precedes(latest);
        for user in USERS {
            let changes: Vec<&Change> =
                self.changes.values().filter(|it| it.user == user).collect();
            let grants = view.grants(user);
            let detail =
                || format!("{holder} has {user} with {:?} after {changes:?}", view.0.get(user));
            let is_sent = |grant: &u64| {
                changes.iter().any(|change| match &change.effect {
                    Effect::Add(own) => own == grant,
                    Effect::Replace(own) => own.contains(grant),
                })
            };
            let is_whole = view.0.get(user).is_none_or(|grants| !grants.is_empty());
            require(is_whole && grants.iter().all(is_sent), "sharing", "invented", detail)?;
            let (applied, shown) =
                (|it: &&&Change| is_applied(it), |it: &&&Change| it.is_shown_in(view));
            // Find the `Replace` changes that could have been the last one applied: those that would not have removed
            // any grant in the view.
            let lasts = changes.iter().filter(|last| {
                let is_kept = |it: &&Change| {
                    std::ptr::eq(*it, **last)
                        || matches!(it.effect, Effect::Add(_)) && !it.precedes(last)
                };
                let is_later =
                    |it: &&Change| matches!(it.effect, Effect::Replace(_)) && last.precedes(it);
                matches!(last.effect, Effect::Replace(_))
                    && changes.iter().filter(shown).all(is_kept)
                    && !changes.iter().filter(applied).any(is_later)
            });
            let lasts: Vec<_> = lasts.collect();
            require(!lasts.is_empty(), "sharing", "not-revoked", detail)?;
            let has_all = |last: &&&Change| {
                let is_missing = |it: &&Change| match &it.effect {
                    Effect::Add(grant) => {
                        !grants.contains(grant) && (last.via.is_none() || last.precedes(it))
                    }
                    Effect::Replace(_) => false,
                };
                matches!(&last.effect, Effect::Replace(own) if own.is_subset(&grants))
                    && !changes.iter().filter(applied).any(is_missing)
            };
            require(lasts.iter().any(has_all), "sharing", "lost", detail)?;
        }
        Ok(())
    }
}

/// Returns whether a user name or an ACL line belongs to the checks of sharing. The model of permissions ignores these
/// users, because they change concurrently.
pub fn is_reserved(text: &str) -> bool {
    let name = text.strip_prefix("user ").unwrap_or(text);
    USERS.iter().chain([&AUXILIARY]).any(|start| name.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks `line` against one user's changes, each with its send and acknowledgement times. Returns the violation's
    /// signature.
    fn check_line(
        changes: &[(Effect, u64, Option<u64>)],
        line: &str,
        due_ms: u64,
    ) -> Option<String> {
        let mut history = History::default();
        history.begin(&UserGrants::default(), 0);
        for (effect, sent_ms, acked_ms) in changes.iter().cloned() {
            let via = Some(ServerBoot { machine: 0, disk: 0, boot: 1 });
            history.add(|_| Change { user: "temp0", effect, via, sent_ms, acked_ms });
        }
        let checked =
            history.check("n1", &UserGrants::parse([line]), |it| it.acked_ms <= Some(due_ms));
        checked.err().map(|violation| violation.signature)
    }

    #[test]
    fn one_of_two_concurrent_acl_changes_may_be_missing_until_it_is_due_on_the_node() {
        let changes = [(Effect::Add(1), 10, Some(20)), (Effect::Add(2), 10, Some(30))];
        assert_eq!(check_line(&changes, "user temp0 off ~grant-2", 0), None);
        assert_eq!(check_line(&changes, "user temp0 off ~grant-2", 30).unwrap(), "sharing/lost");
        assert_eq!(check_line(&changes, "user temp0 off ~grant-3", 0).unwrap(), "sharing/invented");
    }

    #[test]
    fn checker_rejects_a_node_that_applied_a_user_change_but_skipped_an_earlier_one() {
        let changes = [(Effect::Add(1), 10, Some(20)), (Effect::Add(2), 25, Some(30))];
        assert_eq!(check_line(&changes, "user temp0 off ~grant-2", 0).unwrap(), "sharing/lost");
    }

    #[test]
    fn checker_requires_a_user_deletion_to_take_effect_only_if_it_was_acknowledged() {
        let with = |acked_ms| {
            [(Effect::Add(1), 10, Some(20)), (Effect::Replace(Grants::new()), 25, acked_ms)]
        };
        assert_eq!(check_line(&with(None), "user temp0 off ~grant-1", 99), None);
        assert_eq!(check_line(&with(None), "", 99), None);
        let signature = check_line(&with(Some(30)), "user temp0 off ~grant-1", 99).unwrap();
        assert_eq!(signature, "sharing/not-revoked");
    }
}
