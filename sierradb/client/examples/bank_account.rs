//! An aggregate: a bank account that is never overdrawn, even by concurrent withdrawals.
//!
//! Each withdrawal computes the balance from the events, and appends with the version that it read as the expected
//! version. If another writer got there first, the append fails with `WRONGVER` and the withdrawal starts over.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --example bank_account
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use serde_json::{Value, json};
use sierradb_client::{
    ClientError, EAppendOptions, ErrorCode, ExpectedVersion, LoadedEvent, SierraAnyCommandExt,
    SierraAsyncClientExt, SierraClient,
};
use uuid::Uuid;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The state of an account, computed from its events.
#[derive(Debug, Default)]
struct Account {
    balance: i64,
    /// The version of the last event that was applied.
    version: Option<u64>,
}

impl Account {
    fn apply(&mut self, event: &LoadedEvent) -> Result<(), Failure> {
        let payload: Value = serde_json::from_slice(&event.payload)?;
        let amount = payload.get("amount").and_then(Value::as_i64).unwrap_or(0);
        match &*event.event_name {
            b"Deposited" => self.balance += amount,
            b"Withdrawn" => self.balance -= amount,
            _ => {} // ignore unknown events
        }
        self.version = Some(event.stream_version);
        Ok(())
    }

    async fn load(client: &SierraClient, id: &str) -> Result<Self, Failure> {
        let mut account = Self::default();
        for event in client.load_stream(id, 0).await? {
            account.apply(&event)?;
        }
        Ok(account)
    }

    /// The expected version for an append that is based on this state.
    fn expected(&self) -> ExpectedVersion {
        self.version.map_or(ExpectedVersion::Empty, ExpectedVersion::Exact)
    }
}

async fn record(
    client: &SierraClient,
    id: &str,
    name: &str,
    amount: i64,
    options: EAppendOptions,
) -> Result<(), ClientError> {
    let payload = json!({ "amount": amount }).to_string();
    client.eappend(id, name, options.payload(payload)).await.map(drop)
}

/// Withdraws `amount`. Returns false if the balance is too low.
async fn withdraw(client: &SierraClient, id: &str, amount: i64) -> Result<bool, Failure> {
    let options = EAppendOptions::new().event_id(Uuid::new_v4()); // the same id for all attempts
    loop {
        let account = Account::load(client, id).await?;
        if account.balance < amount {
            return Ok(false);
        }
        let options = options.clone().expected_version(account.expected());
        match record(client, id, "Withdrawn", amount, options).await {
            Ok(()) => return Ok(true),
            Err(error) if error.code() == Some(ErrorCode::WrongVer) => {} // reload and retry
            Err(error) => return Err(error.into()),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let url = std::env::args().nth(1).unwrap_or_else(|| "redis://localhost:9090".to_owned());
    let client = SierraClient::connect(&url).await?;
    let id = "account-7";
    let options = EAppendOptions::new().event_id(Uuid::new_v4());
    record(&client, id, "Deposited", 100, options).await?;
    let before = Account::load(&client, id).await?.balance;

    // Run ten concurrent withdrawals of 30 each.
    let withdrawals = (0..10).map(|_| {
        let client = client.clone();
        async move { withdraw(&client, id, 30).await }
    });
    let mut taken = 0;
    for outcome in futures_util::future::join_all(withdrawals).await {
        taken += i64::from(outcome?);
    }
    let after = Account::load(&client, id).await?.balance;
    println!("balance before: {before}, withdrawals accepted: {taken} of 10, after: {after}");
    if after < 0 || after != before - 30 * taken {
        return Err("the balance does not match the accepted withdrawals".into());
    }
    Ok(())
}
