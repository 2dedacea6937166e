//! A projection: a table in SQLite that counts events by name, for ever up to date.
//!
//! Beside the counts it keeps how far it has come, and changes both in one transaction of SQLite. So each event counts
//! exactly once, wherever the program or the server is killed. It also keeps the id of the database, and refuses any other.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --example projection -- redis://localhost:9090 counts.sqlite
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use rusqlite::{Connection, OptionalExtension, params};
use sierradb_client::{ClientOptions, Event, PartitionId, SierraClient};

type Failure = Box<dyn std::error::Error + Send + Sync>;

const TABLES: &str = "
    CREATE TABLE IF NOT EXISTS counts (name TEXT PRIMARY KEY, events INTEGER NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS positions (partition INTEGER PRIMARY KEY, next INTEGER NOT NULL) STRICT;
    CREATE TABLE IF NOT EXISTS source (database_id TEXT PRIMARY KEY) STRICT;";

/// Connects to the database that the positions belong to. After a restore the server has another one, and this fails.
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

/// Where each partition goes on.
fn positions(table: &Connection) -> rusqlite::Result<Vec<(PartitionId, u64)>> {
    let mut query = table.prepare("SELECT partition, next FROM positions")?;
    let rows = query.query_map([], |row| Ok((PartitionId::new(row.get(0)?), row.get(1)?)))?;
    rows.collect()
}

/// The count and the position move together or not at all. Printed is what will be stored: killed in between, the program
/// prints it again.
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
    // For a try: ends after so many events.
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
