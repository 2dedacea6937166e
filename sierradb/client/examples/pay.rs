//! Reads payments from stdin, one `<UUID> <account> <amount>` per line, and appends them.
//!
//! ```text
//! sierradb --dir ./data &
//! echo "$(uuidgen) alice 30" | cargo run --package sierradb-client --example pay
//! ```
#![expect(clippy::disallowed_methods, reason = "a program of its own")]

use sierradb_client::{EAppendOptions, blocking::SierraClient};
use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://localhost:9090".to_owned());
    let client = SierraClient::connect(&url)?;
    for line in std::io::stdin().lines() {
        let line = line?;
        let mut words = line.split(' ');
        let mut word = || words.next().ok_or("invalid line, expected <UUID> <account> <amount>");
        let (payment, account, amount) = (word()?.parse()?, word()?, word()?);
        let options = EAppendOptions::new().event_id(payment).payload(amount);
        client.eappend(account, "Paid", options)?; // retries automatically
    }
    Ok(())
}
