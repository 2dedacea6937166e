//! Fuzzes ACL rules. The input is a user name and its rules, separated by spaces.

use bytes::Bytes;
use sierradb_io::sim::run;
use sierradb_server::fuzzing::check_rules;

/// Interprets the input as the arguments of `ACL SETUSER`.
///
/// # Panics
///
/// Panics if a rejected ACL rule changes the user, an accepted rule is not applied, or the user changes in a round trip
/// through its `ACL LIST` line.
pub fn acl_rules(bytes: &[u8]) {
    let mut words = bytes.split(|byte| *byte == b' ');
    let name = words.next().unwrap_or_default();
    let rules: Vec<Bytes> = words.map(Bytes::copy_from_slice).collect();
    run(0, |host| async move { check_rules(&host.boot(), name, &rules) });
}
