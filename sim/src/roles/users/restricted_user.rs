//! Sends requests as a user with restricted permissions. A request must be denied if and only if the model denies it,
//! and no reply may reveal a stream that the user may not read.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::admin::Admin;
use super::connection::{Connection, StepError, StepResult};
use super::pick;
use super::requests::{self, PREFIXES, STREAMS};
use super::rules::{self, USERS};
use super::setup::VIEWER;
use crate::oracle::acl::Access;
use crate::oracle::acl::permissions::{GROUP_OF_PREFIX, required_permissions};
use crate::oracle::acl::user::User;
use crate::oracle::acl::users_file::AclChange;
use crate::roles::reply::{field, items, ok, text};
use crate::roles::{ActorEnv, split_args};
use crate::violation::require;
use crate::workload::context::now_ms;

/// The number of random requests generated for one pipeline.
const PIPELINE: usize = 12;
/// The number of requests with filters or conditions that are added to a pipeline.
const FILTERED: usize = 3;

/// An event that has been acknowledged or read.
pub(super) struct StoredEvent {
    pub(super) id: Uuid,
    pub(super) stream: String,
    partition_key: Uuid,
}

/// Picks a random submitted event, and returns it if it is known to be stored.
pub(super) fn stored_event(env: &ActorEnv, rng: &mut Prng) -> Option<StoredEvent> {
    let ledger = env.ctx.world.ledger.borrow();
    let id = *rng.pick(ledger.ids())?;
    let place = ledger.position(id)?;
    let submission = &ledger.op(place.op).submission;
    let stream = submission.events.get(place.nth)?.stream.clone();
    let partition_key = Uuid::from_u128(submission.partition_key);
    Some(StoredEvent { id: Uuid::from_u128(id), stream, partition_key })
}

pub(super) async fn run(admin: &Admin<'_>, rng: &mut Prng, machine: usize) -> StepResult {
    let mut admin_link = admin.connect_and_sync(machine).await?;
    let name = if rng.chance(1, 8) { VIEWER } else { pick(rng, &USERS) };
    let can_log_in = |user: &User| user.is_on && (user.has_nopass || !user.hashes.is_empty());
    if name != VIEWER && !admin.users(&admin_link)?.get(name).is_some_and(can_log_in) {
        let change = AclChange::Set(name.to_owned(), rules::random_definition(rng));
        admin.change_users(&mut admin_link, &change).await?;
    }
    let connection = admin.log_in(&admin_link, name).await?;
    let user = user_of(admin, &connection)?;
    let mut session = Session { admin, admin_link, connection, user };
    session.run_transaction(rng).await?;
    send_random(admin, rng, &mut session.connection).await?;
    session.get_events(rng).await?;
    session.reuse_event_id(rng).await?;
    session.check_epseek(rng).await?;
    session.append(rng).await?;
    if admin.env.spec().has_groups() {
        session.use_group(rng).await?;
    }
    Ok(())
}

fn user_of(admin: &Admin<'_>, connection: &Connection) -> StepResult<User> {
    admin.users(connection)?.get(&connection.user).cloned().ok_or(StepError::Interrupted)
}

/// Sends pipelined requests, checks each reply against the permissions model, and returns the replies.
pub(super) async fn request_and_check(
    admin: &Admin<'_>,
    connection: &mut Connection,
    requests: &[Vec<Bytes>],
) -> StepResult<Vec<Value>> {
    let (ctx, machine) = (&admin.env.ctx, connection.client.machine);
    let sent =
        |request: &Vec<Bytes>| ctx.acl.begin_request(ctx, machine, &connection.user, request);
    let tickets: Vec<_> = requests.iter().map(sent).collect();
    connection.send(requests).await;
    let mut replies = Vec::new();
    for ticket in &tickets {
        let reply = connection.reply().await?;
        ctx.acl.check_reply(ctx, ticket, &[], &reply)?;
        replies.push(reply);
    }
    Ok(replies)
}

/// Sends random requests, keeping only those that must be denied or that have no side effects.
pub(super) async fn send_random(
    admin: &Admin<'_>,
    rng: &mut Prng,
    connection: &mut Connection,
) -> StepResult {
    let user = user_of(admin, connection)?;
    let may_send = |request: &Vec<Bytes>| {
        required_permissions(request).is_some_and(|it| {
            user.missing_permission(&it).is_some() || requests::is_harmless(request)
        })
    };
    let mut drawn: Vec<_> =
        (0..PIPELINE).map(|_| requests::generate(rng)).filter(may_send).collect();
    drawn.extend((0..FILTERED).map(|_| requests::random_filtered(rng, &user)).filter(may_send));
    if admin.env.spec().settings.is_focused {
        let rng = &mut Prng::new(admin.env.spec().seed ^ now_ms());
        drawn.extend(
            (0..PIPELINE).filter_map(|_| requests::near_pattern(rng, &user)).filter(may_send),
        );
    }
    // After a denied `MULTI`, the connection refuses everything until the transaction ends.
    if drawn.iter().any(|it| it.first().is_some_and(|name| name.eq_ignore_ascii_case(b"MULTI"))) {
        drawn.push(split_args("DISCARD"));
    }
    drawn.push(split_args(pick(rng, &["SLOWLOG GET", "ACL WHOAMI", "ROLE"])));
    request_and_check(admin, connection, &drawn).await.map(drop)
}

/// Two connections to the same server: one as a user with restricted permissions, and one as the administrator.
struct Session<'a> {
    admin: &'a Admin<'a>,
    admin_link: Connection,
    connection: Connection,
    user: User,
}

impl Session<'_> {
    /// A denied request must abort its transaction, and EXEC and DISCARD must end the transaction even if they are denied.
    async fn run_transaction(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, connection, user, .. } = self;
        let stream = pick(rng, &STREAMS);
        let is_append = !user.may_access(Access::Append, stream.as_bytes()) && rng.chance(1, 2);
        let queued =
            if is_append { format!("EAPPEND {stream} Denied") } else { "ECHO x".to_owned() };
        let lines = ["MULTI", &queued, pick(rng, &["EXEC", "EXEC", "DISCARD"]), "HELLO"];
        let replies = request_and_check(admin, connection, &lines.map(split_args)).await?;
        let [multi, queued, end, hello] = replies.as_slice() else { return Ok(()) };
        let is_spoiled = *multi == ok() && matches!(queued, Value::Error { .. });
        let is_right = (*multi == ok() || matches!(queued, Value::Error { .. }))
            && matches!(hello, Value::Map(_))
            && !(is_spoiled && matches!(end, Value::Array(_)));
        Ok(require(is_right, "rights", "transaction", || format!("{lines:?} got {replies:?}"))?)
    }

    /// Checks that `EGET` returns a stored event if and only if the user may read its stream.
    async fn get_events(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, connection, user, .. } = self;
        let events: Vec<StoredEvent> =
            (0..3).filter_map(|_| stored_event(admin.env, rng)).collect();
        let requests: Vec<_> =
            events.iter().map(|it| split_args(&format!("EGET {}", it.id))).collect();
        let replies = request_and_check(admin, connection, &requests).await?;
        for (event, reply) in events.iter().zip(replies) {
            let is_right = match (&reply, user.may_access(Access::Read, event.stream.as_bytes())) {
                (Value::Error { .. }, _) => true,
                (Value::Null, true) => admin.env.ctx.world.may_be_trimmed(event.id.as_u128())?,
                (found, true) => text(field(found, "event_id")) == event.id.to_string(),
                (found, false) => *found == Value::Null,
            };
            require(is_right, "rights", "found", || {
                let (found, user) = (field(&reply, "stream_id"), user.acl_line(&connection.user));
                format!("{user} got {found:?} for an event of {}", event.stream)
            })?;
        }
        Ok(())
    }

    /// Reuses a stored event's id in an append, and checks that the `DUPEVENT` error describes the stored event only if
    /// the user may read it.
    async fn reuse_event_id(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, connection, user, .. } = self;
        let Some(StoredEvent { id, stream, partition_key }) = stored_event(admin.env, rng) else {
            return Ok(());
        };
        let line =
            format!("EAPPEND {stream} Duplicate EVENT_ID {id} PARTITION_KEY {partition_key}");
        let replies = request_and_check(admin, connection, &[split_args(&line)]).await?;
        let [Value::Error { code: ErrorCode::DupEvent, text }] = replies.as_slice() else {
            return Ok(());
        };
        let may_tell = user.may_access(Access::Read, stream.as_bytes());
        Ok(require(may_tell || text.ends_with("a different event"), "rights", "revealed", || {
            format!("{} was told: {text}", user.acl_line(&connection.user))
        })?)
    }

    /// Checks that `EPSEEK` never returns the position of an event that the user may not read. Uses the administrator's
    /// connection to fetch that event.
    async fn check_epseek(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, admin_link, connection, user } = self;
        let Some(StoredEvent { partition_key, .. }) = stored_event(admin.env, rng) else {
            return Ok(());
        };
        let request = split_args(&format!("EPSEEK {partition_key} TIME 0"));
        let replies = request_and_check(admin, connection, &[request]).await?;
        let [Value::Integer(sequence)] = replies.as_slice() else { return Ok(()) };
        let page =
            admin_link.request(&format!("EPSCAN {partition_key} {sequence} {sequence}")).await?;
        let Value::Array(events) = field(&page, "events") else { return Ok(()) };
        let Some(stream) = events.first().map(|it| text(field(it, "stream_id"))) else {
            return Ok(());
        };
        admin.env.ctx.count("users: seeks checked");
        Ok(require(user.may_access(Access::Read, stream.as_bytes()), "rights", "revealed", || {
            format!("EPSEEK found an event of {stream} for {}", user.acl_line(&connection.user))
        })?)
    }

    /// Appends to one of the workload's streams as the restricted user. If the append is denied, the ledger checks that
    /// it is never stored.
    async fn append(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, connection, .. } = self;
        let ctx = &admin.env.ctx;
        let (key, nth) = (pick(rng, &[0, 0, 1, 2, 5]), pick(rng, &[0, 1, 2]));
        let request =
            split_args(&format!("EAPPEND {} Event", ctx.world.keyspace.stream_at(key, nth).1));
        let ticket =
            ctx.acl.begin_request(ctx, connection.client.machine, &connection.user, &request);
        let reply = admin.env.append(&mut connection.link, key, nth).await?;
        let reply = reply.ok_or(StepError::Interrupted)?;
        Ok(ctx.acl.check_reply(ctx, &ticket, &[], &reply)?)
    }

    /// Uses a consumer group, which requires the read permissions for the group's filter.
    async fn use_group(&mut self, rng: &mut Prng) -> StepResult {
        let Self { admin, admin_link, connection, user } = self;
        let prefix = pick(rng, &PREFIXES);
        let group = format!("{GROUP_OF_PREFIX}{prefix}");
        let create = format!("EGROUP CREATE {group} FROM 0 LEASE 100 PREFIX {prefix}");
        if admin_link.request(&create).await? != ok() {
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
            format!("EGROUP FAIL {group} 0 1 * 0"),
            format!("EGROUP RESUME {group}"),
            format!("EGROUP SEEK {group} FROM 0"),
        ];
        let lines = lines.each_ref().map(String::as_str);
        let requests = [pick(rng, &lines), pick(rng, &lines), "EGROUP LIST"].map(split_args);
        let replies = request_and_check(admin, connection, &requests).await?;
        let is_listed =
            replies.last().is_some_and(|it| items(it).iter().any(|name| text(name) == group));
        let is_right = !is_listed || user.may_read_prefix(prefix.as_bytes());
        Ok(require(is_right, "rights", "revealed", || {
            format!("EGROUP LIST shows {group} to {}", user.acl_line(&connection.user))
        })?)
    }
}
