//! A process manager that requests exactly one payment for each order.
//!
//! It derives the id of each new event from the id of the order event. If it processes an order again after a restart,
//! the server recognizes the id and stores nothing. So this example saves no position and always starts from the
//! beginning. With a long history, save positions as the `projection` example does.
//!
//! ```text
//! sierradb --dir ./data &
//! cargo run --package sierradb-client --example process_manager
//! redis-cli -p 9090 EAPPEND order-1 OrderPlaced PAYLOAD '{"total":99}'
//! redis-cli -p 9090 ESCAN payment-order-1 - +
//! ```
#![expect(clippy::disallowed_methods, clippy::print_stdout, reason = "a program of its own")]

use sierradb_client::{ClientError, EAppendOptions, Event, SierraAsyncClientExt, SierraClient};
use uuid::Uuid;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The namespace of the derived event ids. Each process manager needs its own.
const PROCESS: Uuid = Uuid::from_u128(0x6a0f_41a3_0c1e_4b57_9b0e_5b0f_6c7d_8e9f);

async fn request_payment(client: &SierraClient, order: &Event) -> Result<(), ClientError> {
    let stream = format!("payment-{}", String::from_utf8_lossy(&order.stream_id));
    let options = EAppendOptions::new()
        .event_id(Uuid::new_v5(&PROCESS, order.event_id.as_bytes()))
        .payload(order.payload.to_vec());
    let stored = client.eappend(&stream, "PaymentRequested", options).await?;
    println!("{stream} has version {}", stored.stream_version);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut arguments = std::env::args().skip(1);
    let url = arguments.next().unwrap_or_else(|| "redis://localhost:9090".to_owned());
    // The optional second argument makes the program exit after that many orders.
    let mut left = arguments.next().map(|word| word.parse::<u64>()).transpose()?;
    let client = SierraClient::connect(&url).await?;
    let mut manager = client.subscription_manager().await?;
    let mut events = manager.subscribe_to_all_partitions(Some(0)).await?;
    while left != Some(0) {
        let Some(message) = events.next_message().await? else { break };
        if message.event.event_name == "OrderPlaced" {
            request_payment(&client, &message.event).await?;
            left = left.map(|left| left - 1);
        }
    }
    Ok(())
}
