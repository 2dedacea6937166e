//! Remembers which warnings a store has logged, so that each appears once.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::limits::WARNING_SUBJECTS_MAX;
use crate::base::sync::lock;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Warning {
    AlteredEvent,
    ErasedAlias,
    ExcludedNotices,
    LateRequireNone,
    NarrowGroup,
    OutdatedSnapshot,
    QueryOfOwnEvent,
    UncheckedSnapshot,
    UnsavedState,
}

#[derive(Default)]
pub(super) struct Warnings(Mutex<BTreeSet<(Warning, String)>>);

impl Warnings {
    /// Returns true if the caller should log the warning for this subject, such as an event type or a group.
    pub(super) fn is_first(&self, warning: Warning, subject: &str) -> bool {
        let mut logged = lock(&self.0);
        logged.len() < WARNING_SUBJECTS_MAX && logged.insert((warning, subject.to_owned()))
    }
}
