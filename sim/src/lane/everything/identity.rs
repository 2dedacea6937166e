//! Checks the files that identify a data directory: `node.key` and `cluster`.

use std::collections::BTreeMap;

use super::fleet::{Fleet, MemberStatus};
use crate::disks::DIR;
use crate::violation::{CheckResult, require};

/// The durable ids seen so far, by machine, number of disk changes and name.
#[derive(Debug, Default)]
pub(super) struct Identities(BTreeMap<(usize, u32, &'static str), String>);

impl Identities {
    /// Checks that each member keeps its ids, and shares them with no other member.
    pub(super) fn check(&mut self, fleet: &Fleet) -> CheckResult {
        let mut owners = BTreeMap::new();
        for number in fleet.with_status(MemberStatus::Member) {
            let machine = fleet.machine(number);
            let read = |name: &str| machine.host.durable_image(format!("{DIR}/{name}"));
            let record = read("cluster")
                .and_then(|it| String::from_utf8(it).ok()?.parse::<toml::Table>().ok())
                .unwrap_or_default();
            let version = record.get("table").and_then(|it| it.get("version")?.as_integer());
            let format = record.get("format").and_then(toml::Value::as_integer);
            let is_right = version.is_none_or(|it| format == Some(if it == 0 { 1 } else { 2 }));
            require(is_right, "members", "record-format", || {
                format!("{}: {record:?}", machine.name)
            })?;
            let directory = version.and(record.get("incarnation")).map(|it| format!("{it:?}"));
            let key = read("node.key").map(|it| format!("{it:x?}"));
            for (name, id) in [("directory id", directory), ("key", key)] {
                let Some(id) = id else { continue };
                let place = (number, machine.disk_changes.get(), name);
                let first = self.0.entry(place).or_insert_with(|| id.clone());
                require(*first == id, "members", "identity-changed", || {
                    format!("{place:?}: {first} became {id}")
                })?;
                let other = owners.insert(id, number);
                require(other.is_none(), "members", "identity-shared", || {
                    format!("machines {number} and {other:?} have the {name} {first}")
                })?;
            }
        }
        Ok(())
    }
}
