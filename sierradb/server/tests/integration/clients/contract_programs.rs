//! Compiles and runs the two Rust programs that users were given.
//!
//! Each keeps its text, apart from the corrections that `wire.md` lists. The directory or the address is an argument, and
//! the program prints to a channel.

use std::sync::mpsc::sync_channel;
use std::time::Duration;

use crate::clients::server::Server;
use crate::process::{Process, TestDir};
use crate::resp::Fields;

#[rustfmt::skip]
#[expect(clippy::cast_possible_truncation, reason = "the program has this text")]
mod embedded {
    use std::time::{SystemTime, UNIX_EPOCH};
    use sierradb::{Database, Transaction, NewEvent, StreamId};
    use sierradb::id::{NAMESPACE_PARTITION_KEY, uuid_to_partition_hash, uuid_v7_with_partition_hash};
    use sierradb_protocol::ExpectedVersion;
    use uuid::Uuid;

    #[tokio::main]
    pub(super) async fn run(dir: &std::path::Path, out: &super::Output) -> Result<(), Box<dyn std::error::Error>> {
        let db = Database::open(dir)?;

        let stream_id = StreamId::new("user-123")?;
        let partition_key = Uuid::new_v5(&NAMESPACE_PARTITION_KEY, stream_id.as_bytes());
        let partition_hash = uuid_to_partition_hash(partition_key);
        let partition_id = uuid_v7_with_partition_hash(partition_hash);
        let timestamp = SystemTime::now()
            .duration_since(UNIX_EPOCH)?
            .as_nanos() as u64;

        let transaction = Transaction::new(
            partition_key,
            partition_id,
            vec![NewEvent {
                event_id: Uuid::new_v4(),
                stream_id,
                stream_version: ExpectedVersion::Any,
                event_name: "UserCreated".into(),
                timestamp,
                payload: br#"{"name":"john"}"#.to_vec(),
                metadata: vec![],
            }]
        )?;

        let result = db.append_events(transaction).await?;
        out.send(format!("Event appended with sequence: {}", result.first_partition_sequence))?;

        Ok(())
    }
}

#[rustfmt::skip]
#[expect(unused_imports, unused_variables, reason = "the program has this text")]
mod client {
    use sierradb_client::{EAppendOptions, SierraClient, SierraAsyncClientExt, SierraMessage};

    #[tokio::main]
    pub(super) async fn run(url: &str, out: &super::Output) -> Result<(), Box<dyn std::error::Error>> {
        let client = SierraClient::connect(url).await?;

        let options = EAppendOptions::new()
            .payload(br#"{"name":"john"}"#)
            .metadata(br#"{"source":"api"}"#);
        let result = client.eappend("user-123", "UserCreated", options).await?;

        let events = client.escan("user-123", "-", None, Some(50))
            .execute()
            .await?;

        let mut manager = client.subscription_manager().await?;
        let mut subscription = manager
            .subscribe_to_stream_from_version("user-123", 0)
            .await?;
        while let Some(msg) = subscription.next_message().await? {
            out.send(format!("Received event: {msg:?}"))?;
        }

        Ok(())
    }
}

type Output = std::sync::mpsc::SyncSender<String>;

#[test]
fn the_embedded_program_stores_events_that_a_server_can_read() {
    let (dir, (out, printed)) = (&TestDir::new(), sync_channel(1));
    for sequence in 0..2 {
        embedded::run(&dir.join("data"), &out).unwrap();
        assert_eq!(printed.recv().unwrap(), format!("Event appended with sequence: {sequence}"));
    }
    let server = Process::start(dir, &[]);
    assert_eq!(server.resp3().call("ESCAN user-123 - +").list("events").len(), 2);
}

#[test]
fn the_client_program_prints_its_own_event_and_then_new_ones() {
    let (server, (out, printed)) = (Server::start(), sync_channel(0));
    let url = server.url();
    let program = std::thread::spawn(move || client::run(&url, &out).unwrap_err().to_string());
    let next = || printed.recv_timeout(Duration::from_secs(90)).unwrap();
    let first = next();
    assert!(first.starts_with("Received event: ") && first.contains("UserCreated"), "{first}");
    server.process.connect().call("EAPPEND user-123 EmailVerified");
    assert!(next().contains("EmailVerified"));
    // The program ends when it cannot print the next event.
    drop(printed);
    server.process.connect().call("EAPPEND user-123 ProfileUpdated");
    assert!(program.join().unwrap().contains("closed channel"));
}
