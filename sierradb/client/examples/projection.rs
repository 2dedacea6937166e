//! A projection that counts events by name in an SQLite table.
//!
//! It updates a count and its position in one SQLite transaction, so each event is counted exactly once, even if the
//! program or the server crashes. It also saves the database id, and refuses to continue with a different database.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --features sqlite-example --example projection -- redis://localhost:9090 counts.sqlite
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use rusqlite::{Connection, OptionalExtension, params};
use sierradb_client::{ClientOptions, Event, PartitionId, SierraClient};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS counts (name TEXT PRIMARY KEY, events INTEGER NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS positions (partition INTEGER PRIMARY KEY, next INTEGER NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS source (database_id TEXT PRIMARY KEY) STRICT;";

/// Connects to the database that the saved positions belong to. Fails if that database was restored or replaced.
async fn connect(table: &mut Connection, url: &str) -> Result<SierraClient, Failure> {
    let stored: Option<String> =
        table.query_row("SELECT database_id FROM source", [], |row| row.get(0)).optional()?;
    let expected = stored.map(|id| id.parse()).transpose()?;
    let client = ClientOptions::new(url).database_id(expected).connect().await?;
    if let Some(id) = client.database_id() {
        table.execute("INSERT OR IGNORE INTO source VALUES (?1)", params![id.to_string()])?;
    }
    Ok(client)
}

/// Loads the next sequence to process for each partition.
fn positions(table: &Connection) -> rusqlite::Result<Vec<(PartitionId, u64)>> {
    let mut query = table.prepare("SELECT partition, next FROM positions")?;
    let rows = query.query_map([], |row| Ok((PartitionId::new(row.get(0)?), row.get(1)?)))?;
    rows.collect()
}

/// Updates the event count and the saved partition position in one transaction. The count is printed before the commit,
/// so the same line may be printed again after a crash.
fn project(table: &mut Connection, event: &Event) -> Result<(), Failure> {
    let name = std::str::from_utf8(&event.event_name)?;
    let change = table.transaction()?;
    let count: u64 = change.query_row(
        "INSERT INTO counts VALUES (?1, 1) ON CONFLICT (name) DO UPDATE SET events = events + 1
         RETURNING events",
        params![name],
        |row| row.get(0),
    )?;
    change.execute(
        "INSERT INTO positions VALUES (?1, ?2) ON CONFLICT (partition) DO UPDATE SET next = excluded.next",
        params![event.partition_id.get(), event.partition_sequence + 1],
    )?;
    println!("{name} has {count}");
    change.commit()?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let url = arguments.next().unwrap_or_else(|| "redis://localhost:9090".to_owned());
    let mut table =
        Connection::open(arguments.next().unwrap_or_else(|| "counts.sqlite".to_owned()))?;
    // The optional third argument makes the program exit after that many events.
    let limit = arguments.next().map(|word| word.parse()).transpose()?.unwrap_or(u64::MAX);
    table.execute_batch(TABLES)?;

    let client = connect(&mut table, &url).await?;
    let mut manager = client.subscription_manager().await?;
    let from = positions(&table)?;
    let mut events = manager.subscribe_to_all_partitions_from(from).await?;
    for _ in 0..limit {
        let Some(message) = events.next_message().await? else { break };
        project(&mut table, &message.event)?;
    }
    Ok(())
}
