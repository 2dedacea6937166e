//! Maintains the balance of every account in a file.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --example balances
//! ```
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "a program of its own"
)]

use sierradb_client::{ClientOptions, PartitionSet, SierraAsyncClientExt};
use std::{collections::BTreeMap, error::Error, fs, io::ErrorKind, time::Duration};

/// The saved state: the balance per account, the next sequence to read per partition, and the database id.
type Checkpoint = (BTreeMap<String, i64>, BTreeMap<String, u64>, Option<String>);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://localhost:9090".to_owned());
    let (mut balances, mut next, stored_id): Checkpoint = match fs::read("balances.json") {
        Ok(text) => serde_json::from_slice(&text)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Checkpoint::default(),
        Err(error) => return Err(error.into()),
    };
    let expected = stored_id.map(|id| id.parse()).transpose()?;
    let client = ClientOptions::new(&url).database_id(expected).connect().await?;
    loop {
        let read = client.eread_partitions(PartitionSet::All).at(next.clone());
        let news = read.wait(Duration::from_secs(4)).execute().await?;
        for event in news.events.iter().filter(|event| event.event_name == "Paid") {
            let account = String::from_utf8(event.stream_id.to_vec())?;
            let balance = balances.entry(account.clone()).or_insert(0);
            *balance += std::str::from_utf8(&event.payload)?.parse::<i64>()?;
            println!("{account} has {balance}");
        }
        for (partition, position) in news.next {
            next.insert(String::from_utf8(partition.to_vec())?, position);
        }
        let file = fs::File::create("balances.new")?;
        let database_id = client.database_id().map(|id| id.to_string());
        serde_json::to_writer(&file, &(&balances, &next, database_id))?;
        file.sync_all()?;
        fs::rename("balances.new", "balances.json")?; // replace the file atomically
    }
}
