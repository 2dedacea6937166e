//! Starts a single-node server on the administrator's own machine, for checks that would disturb the other roles.
//!
//! - A server must refuse to start with a broken users file, or if losing its users would allow access without a login.
//! - If several events have the same id, `EGET` must return one that the user may read. The main ledger supports only
//!   one event per id, so it cannot check this.
//! - An ACL change must not overwrite another process's concurrent edit of the users file.

use std::path::Path;
use std::time::Duration;

use sierradb_io::sim::{Fault, OpFault, Target};
use sierradb_io::{DiskOp, Io, Prng};
use sierradb_protocol::Value;
use sierradb_server::Server;
use uuid::Uuid;

use super::admin::{Admin, marker_path};
use super::connection::{StepError, StepResult};
use super::edits;
use crate::disks::DIR;
use crate::roles::ActorEnv;
use crate::roles::reply::{field, ok, text};
use crate::roles::scratch::{Client, load_config, scratch_violation};
use crate::violation::require;
use crate::workload::context::sleep_ms;

const SETTINGS: &str = "bucket.count = 1\npartition.count = 4\nsegment.size_bytes = 131072\nstorage.min_free_bytes = 0\n";

const FORGOTTEN_PASSWORD: &str = "this database needs a login";

const SHARED_FILE: &str = "/shared/users.acl";

/// How long a server waits for the lock of a shared users file.
const LOCK_TIMEOUT_MS: u64 = 10_000;

/// Boots the role's machine with an empty disk, and with sockets that only this machine can reach.
fn boot(env: &ActorEnv) -> Io {
    env.host.wipe();
    env.host.make_dir(DIR);
    env.host.boot_at(turmoil::sim_elapsed().unwrap_or_default())
}

/// Checks that a server refuses to start with a member's `auth` settings, its `users.required` marker, and a broken
/// copy of its users file. If that file is valid, the server's `auth.password` is left out instead.
pub(super) async fn test_invalid_file(
    admin: &Admin<'_>,
    rng: &mut Prng,
    machine: usize,
) -> StepResult {
    let (env, setup) = (admin.env, &admin.settings);
    let member = &env.fleet().machine(machine).host;
    let known = env.ctx.acl.stored_file(&env.ctx, machine).ok_or(StepError::Interrupted)?;
    let marker = member.current_image(marker_path());
    let login_path = format!("{DIR}/users.login");
    let login_marker = member.current_image(&login_path);
    let file = edits::corrupt_users_file(rng, setup, member.current_image(&setup.path).as_deref());
    let expected = match setup.load_file(file.as_deref()) {
        Err(part) => part,
        Ok(stored) if marker.is_some() && setup.has_lost_default(&known, &stored) => {
            "this server used to restrict clients without a login".to_owned()
        }
        Ok(stored)
            if setup.password.is_some() && marker.is_none() && !setup.defines_default(&stored) =>
        {
            FORGOTTEN_PASSWORD.to_owned()
        }
        Ok(_) => return Ok(()),
    };
    // A disk error can keep the marker from being written.
    let may_lack_marker =
        !env.fleet().machine(machine).is_serving() || !member.fault_counts().is_empty();
    if expected == FORGOTTEN_PASSWORD && login_marker.is_none() && may_lack_marker {
        return Err(StepError::Interrupted);
    }
    let is_set = |key: &str| key != "auth.password" || expected != FORGOTTEN_PASSWORD;
    let settings = env.spec().settings.extra.iter();
    let settings = settings.filter(|(key, _)| key.starts_with("auth.") && is_set(key));
    let auth: String = settings.map(|(key, value)| format!("{key} = {value}\n")).collect();
    let config = load_config(&format!("{SETTINGS}{auth}"))?;
    let io = boot(env);
    for (path, bytes) in
        [(marker_path(), marker), (login_path, login_marker), (setup.path.clone(), file)]
    {
        bytes.iter().for_each(|bytes| env.host.put_file(&path, bytes));
    }
    let started = env.host.until_crash(Server::start(io, config)).await;
    let error = started.and_then(Result::err).map(|error| error.to_string());
    env.shut_down(&env.host);
    env.ctx.count("users: startups refused");
    let is_refused = error.as_ref().is_some_and(|it| it.contains(&expected));
    Ok(require(is_refused, "rights", "started", || {
        format!("startup must fail with `{expected}`, but its error is {error:?}")
    })?)
}

/// Stores the same event id in streams of several partitions, then sends `EGET` as users who may read only some of
/// those streams.
pub(super) async fn test_shared_event_id(env: &ActorEnv, rng: &mut Prng) -> StepResult {
    let (io, config) = (boot(env), load_config(SETTINGS)?);
    let body = async {
        let _server = Server::start(io.clone(), config).await.map_err(scratch_violation)?;
        let mut client = Client::connect(&io).await?;
        check_same_id(rng, &mut client).await?;
        check_implicit_default(env, &io, &mut client).await
    };
    let result = env.host.until_crash(body).await;
    env.shut_down(&env.host);
    result.unwrap_or(Err(StepError::Interrupted))
}

async fn check_same_id(rng: &mut Prng, client: &mut Client) -> StepResult {
    let (id, mut streams) = (Uuid::from_u64_pair(rng.next_u64(), rng.next_u64()), Vec::new());
    client.request("HELLO 3").await?;
    for stream in (0..4).map(|_| format!("s{}", rng.below(1_000))) {
        let reply = client.request(&format!("EAPPEND {stream} Event EVENT_ID {id}")).await?;
        if matches!(reply, Value::Map(_)) {
            streams.push(stream);
        }
    }
    for _ in 0..4 {
        let readable: Vec<&String> = streams.iter().filter(|_| rng.chance(2, 5)).collect();
        let patterns: String = readable.iter().map(|stream| format!(" %R~{stream}")).collect();
        client.request("AUTH default any").await?;
        client.request(&format!("ACL SETUSER reader reset on nopass +eget{patterns}")).await?;
        client.request("AUTH reader any").await?;
        let reply = client.request(&format!("EGET {id}")).await?;
        let is_found = readable.contains(&&text(field(&reply, "stream_id")));
        let is_expected = is_found || (readable.is_empty() && reply == Value::Null);
        require(is_expected, "rights", "found", || {
            format!(
                "{streams:?} have the event id, and a user that may read {readable:?} got {reply:?}"
            )
        })?;
    }
    Ok(())
}

/// Checks that `ACL LOAD` refuses a users file that defines other users, but has lost the restricted `default`.
async fn check_implicit_default(env: &ActorEnv, io: &Io, client: &mut Client) -> StepResult {
    client.request("AUTH default any").await?;
    client.request("ACL SETUSER default off").await?;
    env.host.put_file(format!("{DIR}/users.acl"), b"user reader off\n");
    let loaded = client.request("ACL LOAD").await?;
    let pong = Client::connect(io).await?.request("PING").await?;
    let marker = env.host.durable_image(marker_path());
    let is_closed = loaded != ok() && text(&pong) != "PONG" && marker.is_some();
    Ok(require(is_closed, "rights", "reopened", || {
        format!("ACL LOAD got {loaded:?}, PING got {pong:?}; marker: {}", marker.is_some())
    })?)
}

/// Tests `ACL SETUSER` against concurrent writers of the users file: first another node that takes the file's lock,
/// then a text editor that ignores the lock.
pub(super) async fn test_concurrent_writers(env: &ActorEnv, rng: &mut Prng) -> StepResult {
    let (io, config) =
        (boot(env), load_config(&format!("{SETTINGS}auth.users_file = '{SHARED_FILE}'"))?);
    env.host.put_file(SHARED_FILE, b"user first\n");
    let held_ms = if rng.chance(1, 8) { LOCK_TIMEOUT_MS + 1_000 } else { 300 };
    let body = async {
        let _server = Server::start(io.clone(), config).await.map_err(scratch_violation)?;
        let mut client = Client::connect(&io).await?;
        check_lock(env, &io, &mut client, held_ms).await?;
        check_concurrent_edit(env, &mut client).await
    };
    let result = env.host.until_crash(body).await;
    env.shut_down(&env.host);
    result.unwrap_or(Err(StepError::Interrupted))
}

/// Holds the users file's lock for `held_ms`, and checks that `ACL SETUSER` either waits and keeps the lock holder's
/// edit, or times out.
async fn check_lock(env: &ActorEnv, io: &Io, client: &mut Client, held_ms: u64) -> StepResult {
    let path = format!("{SHARED_FILE}.lock");
    let lock = io.disk().lock(Path::new(&path)).await.map_err(scratch_violation)?;
    let other_node = async {
        sleep_ms(held_ms).await;
        env.host.put_file(SHARED_FILE, b"user other\n");
        drop(lock);
    };
    let (reply, ()) =
        futures_util::future::join(client.request("ACL SETUSER own"), other_node).await;
    match held_ms < LOCK_TIMEOUT_MS {
        true => expect_file(env, &reply?, "OK", "user other\nuser own off -@all\n"),
        false => expect_file(env, &reply?, "another process is changing", "user other\n"),
    }
}

/// Checks that `ACL SETUSER` fails if the users file is edited while the server is writing the new version.
async fn check_concurrent_edit(env: &ActorEnv, client: &mut Client) -> StepResult {
    let temporary = format!("{SHARED_FILE}.tmp");
    let (target, fault) =
        (Target::Suffix(temporary.clone()), OpFault::Stall(Duration::from_millis(200)));
    env.host.inject(Fault::On { op: DiskOp::Sync, target, after: 0, fault });
    let editor = async {
        for _ in 0..LOCK_TIMEOUT_MS {
            if env.host.current_image(&temporary).is_some() {
                return env.host.put_file(SHARED_FILE, b"user edited\n");
            }
            sleep_ms(1).await;
        }
    };
    let (reply, ()) = futures_util::future::join(client.request("ACL SETUSER late"), editor).await;
    expect_file(env, &reply?, "another process is changing", "user edited\n")
}

fn expect_file(env: &ActorEnv, reply: &Value, part: &str, expected: &str) -> StepResult {
    let file = env.host.durable_image(SHARED_FILE).unwrap_or_default();
    let found = String::from_utf8_lossy(&file);
    Ok(require(text(reply).contains(part) && found == expected, "rights", "shared-file", || {
        format!(
            "the change got {reply:?} and left {found:?}; expected are `{part}` and {expected:?}"
        )
    })?)
}
