//! Checks that a server holds no memory for idle or disconnected clients.

use sierradb_protocol::command::{
    ClientCommand, ClientList, Command, EPSub, EUnsub, FollowFrom, Hello, PushKind, RespVersion,
};
use sierradb_protocol::reply::Frame;
use sierradb_protocol::{PartitionSet, Value};

use super::audit::Reader;
use crate::violation::{Checked, Violation};
use crate::workload::answer::subscription_id;
use crate::workload::stage::{Stage, sleep_ms};

/// Maximum number of times to poll the server's buffer usage, at intervals of 100 ms.
const LOOKS: u32 = 50;

/// Has one subscriber consume all events and another unsubscribe, then checks the server's buffer usage.
///
/// # Errors
/// Fails if the server still holds buffers for any client.
pub(super) async fn look(stage: &Stage) -> Checked {
    let mut follower = subscribed(stage).await?;
    let mut left = {
        let ghost = stage.world.ghost.borrow();
        ghost
            .events()
            .values()
            .filter(|it| !ghost.removals.window().may_hide(it.position()))
            .count()
    };
    while left > 0 {
        let value = follower.next().await?;
        left -= usize::from(matches!(Frame::read(&value), Ok(Frame::Event { .. })));
    }
    let mut leaver = subscribed(stage).await?;
    let subscription_id = loop {
        if let Some(id) = subscription_id(&leaver.next().await?) {
            break id;
        }
    };
    leaver.send(&[Command::EUnsub(EUnsub { subscription_id })]).await?;
    while !matches!(leaver.next().await?, Value::Simple(_)) {}

    let mut control = Reader::connect(stage).await?;
    let mut held = String::new();
    for _ in 0..LOOKS {
        let list = ClientCommand::List(ClientList::default());
        let clients = control.ask(Command::Client(list)).await?;
        let memory = control.ask(Command::Info(vec!["memory".into()])).await?;
        held = [clients, memory].iter().flat_map(fields).collect::<Vec<_>>().join(" ");
        if held.is_empty() {
            return Ok(());
        }
        sleep_ms(100).await;
    }
    Err(Violation::new("resources", "held", format!("memory held for idle clients: {held}")))
}

async fn subscribed(stage: &Stage) -> Checked<Reader<'_>> {
    let mut client = Reader::connect(stage).await?;
    client
        .ask(Command::Hello(Hello { version: Some(RespVersion::V3), ..Hello::default() }))
        .await?;
    let (partitions, from) = (PartitionSet::All, FollowFrom::At(0));
    let command = EPSub { partitions, from, window: None, push: PushKind::default() };
    client.send(&[Command::EPSub(command)]).await?;
    Ok(client)
}

/// Returns the non-zero buffer counters in a `CLIENT LIST` or `INFO` reply.
fn fields(value: &Value) -> Vec<String> {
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
