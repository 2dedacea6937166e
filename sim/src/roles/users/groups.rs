//! Uses a consumer group as a limited user, who needs the read permissions of the group's filter.

use sierradb_io::Prng;

use super::admin::Admin;
use super::connection::{Attempt, Connection, items, ok, text};
use super::limited::ask_judged;
use super::pick;
use super::requests::PREFIXES;
use crate::oracle::rights::needs::GROUP_OF_PREFIX;
use crate::oracle::rights::user::User;
use crate::roles::words;
use crate::violation::require;

/// Has `operator` create a group for one prefix, and then uses it through `limited`.
pub(super) async fn run(
    admin: &Admin<'_>,
    draw: &mut Prng,
    operator: &mut Connection,
    (limited, user): (&mut Connection, &User),
) -> Attempt {
    let prefix = pick(draw, &PREFIXES);
    let group = format!("{GROUP_OF_PREFIX}{prefix}");
    let create = format!("EGROUP CREATE {group} FROM 0 LEASE 100 PREFIX {prefix}");
    if operator.ask(&create).await? != ok() {
        return Ok(());
    }
    let lines = [
        create,
        format!("EGROUP INFO {group}"),
        format!("EGROUP PARKED {group}"),
        format!("EGROUP READ {group} limited COUNT 1"),
        format!("EGROUP WAIT {group} 0 0 0"),
        format!("EGROUP ACK {group} 0 1 0"),
        format!("EGROUP RETRY {group}"),
    ];
    let lines = lines.each_ref().map(String::as_str);
    let requests = [pick(draw, &lines), pick(draw, &lines), "EGROUP LIST"].map(words);
    let replies = ask_judged(admin, limited, &requests).await?;
    let is_listed =
        replies.last().is_some_and(|it| items(it).iter().any(|name| text(name) == group));
    let is_right = !is_listed || user.may_read_all_from(prefix.as_bytes());
    Ok(require(is_right, "rights", "revealed", || {
        format!("EGROUP LIST shows {group} to {}", user.line(&limited.user))
    })?)
}
