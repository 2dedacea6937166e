//! Checks that a server holds no memory for idle or disconnected clients.

use sierradb_protocol::command::{
    ClientCommand, ClientList, Command, EPSub, EUnsub, FollowFrom, Hello, RespVersion,
};
use sierradb_protocol::reply::Frame;
use sierradb_protocol::{PartitionSet, Value};

use super::audit::AuditClient;
use crate::violation::{CheckResult, Violation};
use crate::workload::context::{RunContext, sleep_ms};
use crate::workload::replies::subscription_id;

/// Maximum number of times to poll the server's buffer usage, at intervals of 100 ms.
const MAX_POLLS: u32 = 50;

/// Has one subscriber consume all events and another unsubscribe, then checks the server's buffer usage.
///
/// # Errors
/// Fails if the server still holds buffers for any client.
pub(super) async fn check(ctx: &RunContext) -> CheckResult {
    let mut follower = connect_subscriber(ctx).await?;
    let mut left = {
        let disk_log = ctx.world.disk_log.borrow();
        let window = disk_log.removals.window();
        disk_log.events().values().filter(|it| !window.may_hide(it.position())).count()
    };
    while left > 0 {
        let value = follower.next_value().await?;
        left -= usize::from(matches!(Frame::read(&value), Ok(Frame::Event { .. })));
    }
    let mut leaver = connect_subscriber(ctx).await?;
    let subscription_id = loop {
        if let Some(id) = subscription_id(&leaver.next_value().await?) {
            break id;
        }
    };
    leaver.send(&[Command::EUnsub(EUnsub { subscription_id })]).await?;
    while !matches!(leaver.next_value().await?, Value::Simple(_)) {}

    let mut control = AuditClient::connect(ctx).await?;
    let mut held = String::new();
    for _ in 0..MAX_POLLS {
        let list = ClientCommand::List(ClientList::default());
        let clients = control.request(Command::Client(list)).await?;
        let memory = control.request(Command::Info(vec!["memory".into()])).await?;
        held = [clients, memory].iter().flat_map(nonzero_buffers).collect::<Vec<_>>().join(" ");
        if held.is_empty() {
            return Ok(());
        }
        sleep_ms(100).await;
    }
    Err(Violation::new("resources", "held", format!("memory held for idle clients: {held}")))
}

async fn connect_subscriber(ctx: &RunContext) -> CheckResult<AuditClient<'_>> {
    let mut client = AuditClient::connect(ctx).await?;
    let hello = Hello { version: Some(RespVersion::V3), ..Hello::default() };
    client.request(Command::Hello(hello)).await?;
    let command = EPSub::new(PartitionSet::All, FollowFrom::At(0));
    client.send(&[Command::EPSub(command)]).await?;
    Ok(client)
}

/// Returns the non-zero buffer counters in a `CLIENT LIST` or `INFO` reply.
fn nonzero_buffers(value: &Value) -> Vec<String> {
    let text = value.bytes().unwrap_or_default();
    let text = String::from_utf8_lossy(&text).into_owned();
    let words = text.split_whitespace();
    let counts = ["omem=", "qbuf=", "output_buffer_bytes:", "append_buffer_bytes:"];
    let is_held = |word: &&str| {
        let count = counts.iter().find_map(|name| word.strip_prefix(name));
        count.is_some_and(|count| count != "0")
    };
    words.filter(is_held).map(str::to_owned).collect()
}
