//! Lets `cargo ci clients` test the retries and subscriptions of `SierraClient` under faults.
//!
//! It appends a payment for each line `<UUID> <account> <amount>` of stdin, and prints every new balance of any account.
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use std::collections::BTreeMap;

use sierradb_client::store::BoxError;
use sierradb_client::{EAppendOptions, SierraAsyncClientExt, SierraClient};
use tokio::runtime::Handle;

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), BoxError> {
    let url = std::env::args().nth(1).ok_or("usage: accounts <URL>")?;
    let client = SierraClient::connect(&url).await?;
    let (payer, runtime) = (SierraClient::connect(&url).await?, Handle::current());
    std::thread::spawn(move || {
        pay(&payer, &runtime).expect("the client retries through every fault")
    });

    let mut manager = client.subscription_manager().await?;
    let mut events = manager.subscribe_to_all_partitions(Some(0)).await?;
    let mut balances = BTreeMap::new();
    while let Some(message) = events.next_message().await? {
        let account = str::from_utf8(&message.event.stream_id)?;
        let balance = balances.entry(account.to_owned()).or_insert(0);
        *balance += str::from_utf8(&message.event.payload)?.parse::<i64>()?;
        println!("{account} has {balance}");
    }
    Ok(())
}

fn pay(client: &SierraClient, runtime: &Handle) -> Result<(), BoxError> {
    for line in std::io::stdin().lines() {
        let line = line?;
        let mut words = line.split(' ');
        let mut word = || words.next().ok_or("invalid line, expected <UUID> <account> <amount>");
        let (payment, account, amount) = (word()?.parse()?, word()?, word()?);
        let options = EAppendOptions::new().event_id(payment).payload(amount);
        runtime.block_on(client.eappend(account, "Paid", options))?;
    }
    Ok(())
}
