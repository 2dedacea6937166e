//! Checks that a program which uses `sierradb-client` 0.3.1 works with the current server.

use sierradb_client::{AsyncTypedCommands, EAppendOptions, SierraMessage};
use sierradb_protocol::ExpectedVersion;

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn report(step: &str, is_right: bool) {
    if is_right { println!("ok {step}") } else { println!("failed {step} see the log") }
}

#[tokio::main]
async fn main() -> Outcome {
    let (port, stream) = (std::env::var("SIERRADB_PORT")?, std::env::var("SIERRADB_STREAM")?);
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}?protocol=resp3"))?;
    let mut connection = client.get_multiplexed_async_connection().await?;
    report("connect", connection.hello(3).await?.num_partitions == 32);

    let options = EAppendOptions::new().expected_version(ExpectedVersion::Empty).payload(b"{}");
    let stored = connection.eappend(&stream, "Created", options.clone()).await?;
    let found = connection.eget(stored.event_id).await?.is_some_and(|event| event.payload == b"{}");
    let page = connection.escan(&stream, 0, None, Some(10)).await?;
    report("append", found && page.events.len() == 1 && !page.has_more);

    let refused = connection.eappend(&stream, "Again", options).await;
    report("conflict", refused.err().and_then(|error| error.code().map(str::to_owned)).as_deref() == Some("WRONGVER"));

    let mut manager = sierradb_client::SubscriptionManager::new(&client).await?;
    let mut subscription = manager.subscribe_to_stream_from_version(&stream, 0).await?;
    connection.eappend(&stream, "Changed", EAppendOptions::new()).await?;
    let mut names = Vec::new();
    while names.len() < 2 {
        match subscription.next_message().await {
            Some(SierraMessage::Event { event, cursor }) => {
                names.push(event.event_name);
                subscription.acknowledge_up_to_cursor(cursor).await?;
            }
            Some(_) => {}
            None => break,
        }
    }
    report("subscribe", names == ["Created", "Changed"]);
    Ok(())
}
