//! Tracks the modes in which each promise was tested, so that a check cannot exclude a mode unnoticed.
//!
//! A *mode* is one property of a run of `everything`, such as its key rule or one of its roles. A run has tested a
//! promise if the promise's counter is above zero.

use std::collections::{BTreeMap, BTreeSet};

use crate::campaign::Lane;
use crate::promises::PROMISES;
use crate::spec::RunSpec;

/// The ids of the tested promises, for each mode that has occurred.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModeCoverage(BTreeMap<String, BTreeSet<&'static str>>);

impl ModeCoverage {
    /// Returns the modes of one run, which ended with the counters `counts`.
    pub fn from_run(spec: &RunSpec, counts: &BTreeMap<&'static str, u64>) -> Self {
        // A run that may lose events has no roles, so it would only add a gap to most promises.
        if !spec.is_lossless() {
            return Self::default();
        }
        let settings = &spec.settings;
        let choices = [
            if settings.nodes == 1 { "one server" } else { "a cluster" },
            if settings.factor < settings.nodes { "remote buckets" } else { "local buckets" },
            if settings.is_new_database { "a new database" } else { "an upgraded database" },
            if settings.login.is_some() { "logins" } else { "no logins" },
            if spec.has_zones() { "zones" } else { "no zones" },
            if spec.has_single_key() {
                "a single key"
            } else if spec.has_brace_keys() {
                "keys from braces"
            } else {
                "keys from whole names"
            },
        ];
        let classes =
            [format!("{:?} faults", settings.trouble), format!("{:?} limits", spec.machine.limits)];
        let roles = spec.roles.iter().map(|role| format!("the role {}", role.kind()));
        let tested = PROMISES.iter().filter(|it| counts.get(it.counter).is_some_and(|it| *it > 0));
        let tested: BTreeSet<_> = tested.map(|it| it.id).collect();
        let modes = choices.map(str::to_owned).into_iter().chain(classes).chain(roles);
        Self(modes.map(|mode| (mode, tested.clone())).collect())
    }

    /// Adds the results of other runs.
    pub fn add(&mut self, other: &Self) {
        for (mode, tested) in &other.0 {
            self.0.entry(mode.clone()).or_default().extend(tested);
        }
    }

    /// Returns the id of each promise that was not tested in some modes, with those modes.
    pub fn untested_promises(&self) -> impl Iterator<Item = (&'static str, Vec<&str>)> {
        PROMISES.iter().filter(|it| it.lanes.contains(&Lane::Everything)).filter_map(|promise| {
            let gaps = self.0.iter().filter(|(_, tested)| !tested.contains(promise.id));
            let gaps: Vec<_> = gaps.map(|(mode, _)| mode.as_str()).collect();
            (!gaps.is_empty()).then_some((promise.id, gaps))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::FaultClass;

    #[test]
    fn a_promise_is_reported_with_the_modes_that_never_tested_it() {
        let mut spec = RunSpec::generate(0);
        (spec.settings.trouble, spec.settings.is_new_database) = (FaultClass::Crashes, false);
        let mut counts = PROMISES.iter().map(|it| (it.counter, 1)).collect();
        let mut modes = ModeCoverage::from_run(&spec, &counts);
        spec.settings.is_new_database = true;
        counts.insert("users: denied", 0);
        modes.add(&ModeCoverage::from_run(&spec, &counts));
        assert_eq!(Vec::from_iter(modes.untested_promises()), [("P24", vec!["a new database"])]);
    }
}
