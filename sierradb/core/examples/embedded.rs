//! Runs the event store inside an application, without a server. It appends to a stream, loads it, and follows it.
//!
//! ```text
//! cargo run --package sierradb --example embedded -- ./data
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a standalone program")]

use sierradb::{Database, EventData, StreamId};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "./data".to_owned());
    let db = Database::open(dir)?;

    // Append an event, and load the stream. The stream also has the events from earlier runs of this example.
    let user = StreamId::new("user-1")?;
    db.append(&user, EventData::new("LoggedIn", r#"{"device":"laptop"}"#)).await?;
    let history = db.load_stream(&user).await?;
    println!("{user} has {} events", history.len());

    // Follow the stream from its next version. Another task appends through a clone of the database.
    let key = db.stream_key(&user).await?;
    let mut follower = db.follow_stream(user.clone(), key, history.len().try_into()?);
    let (writer, event) = (db.clone(), EventData::new("LoggedOut", "{}"));
    tokio::spawn(async move { writer.append(&user, event).await }).await??;
    println!("received version {}", follower.next().await?.stream_version);

    db.close().await;
    Ok(())
}
