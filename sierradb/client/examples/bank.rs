//! Transfers money between two accounts, and prints their statements. Running it again changes nothing.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --example bank -- 127.0.0.1:9090
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sierradb_client::store::{
    BoxError, ExpectedVersion, GroupOptions, Model, Receipt, Selector, Store, WorkerOptions,
};

#[derive(Serialize, Deserialize, PartialEq)]
enum Bank {
    Deposited { amount: i64 },
    Withdrawn { amount: i64 },
}

const ACCOUNT: Model<i64, Bank> = Model::new(|| 0, evolve).snapshot("balance-1");

fn evolve(balance: i64, event: Bank) -> i64 {
    match event {
        Bank::Deposited { amount } => balance + amount,
        Bank::Withdrawn { amount } => balance - amount,
    }
}

async fn transfer(
    store: &Store<Bank>,
    request: &str,
    source: &str,
    target: &str,
    amount: i64,
) -> Result<Receipt, BoxError> {
    store
        .transact(Some(&format!("transfer/{request}")), async |tx| {
            if tx.load(&ACCOUNT, source).await? < amount {
                return Err("insufficient funds".into());
            }
            tx.append(source, [Bank::Withdrawn { amount }])?;
            tx.append(target, [Bank::Deposited { amount }])?;
            Ok(())
        })
        .await
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let store = Store::connect(std::env::args().skip(1)).await?.tenant("bank")?;
    let deposit = Bank::Deposited { amount: 100 };
    store.append("account-ada", [deposit], ExpectedVersion::Any, Some("open")).await?;

    let accounts = GroupOptions::new().filter(Selector::new().prefix("account-"));
    let statements = store.group("statements", accounts).await?;
    let worker = statements.start(WorkerOptions::new(), async |event| {
        if let Some(Bank::Deposited { amount } | Bank::Withdrawn { amount }) = event.data {
            println!("{} {amount}", event.local_stream());
        }
        Ok(())
    })?;

    let receipt = transfer(&store, "transfer-1", "account-ada", "account-bob", 30).await?;
    statements.wait(&receipt, Duration::from_secs(30)).await?;
    Ok(worker.stop().await?)
}
