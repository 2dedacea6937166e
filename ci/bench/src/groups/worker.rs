//! A worker of a consumer group in SierraDB or Redis, and the numbered events that it receives.

use crate::connection::{Connection, call};
use crate::node::{Node, Product};
use crate::request::{EVENT_NAME, PAYLOAD, PAYLOAD_BYTES, command};
use anyhow::{Result, ensure};
use std::io::Write;

/// The Redis stream that receives all events, because a Redis consumer group reads only one stream.
const REDIS_STREAM: &str = "events";
/// The number of digits in the serial number with which each event's payload starts.
const DIGITS: usize = 12;

/// A connection that reads batches and acknowledges them.
pub(super) struct Worker {
    connection: Connection,
    product: Product,
    group: String,
    read: Vec<u8>,
    /// The encoded request that acknowledges the last batch. Empty if there is nothing to acknowledge.
    ack: Vec<u8>,
    /// The serial numbers of the events that this worker has received.
    pub(super) received: Vec<u64>,
}

/// Encodes an append whose payload starts with `number`. Only SierraDB uses `stream`.
pub(super) fn append(product: Product, stream: &str, number: u64) -> Vec<u8> {
    let payload = format!("{number:0DIGITS$}{}", &PAYLOAD[DIGITS..]);
    command(&match product {
        Product::Redis => format!("XADD {REDIS_STREAM} * {EVENT_NAME} {payload}"),
        _ => format!("EAPPEND {stream} {EVENT_NAME} PAYLOAD {payload}"),
    })
}

/// Parses the event number at the start of a benchmark payload. Returns `None` if `value` is not such a payload.
fn event_number(value: &[u8]) -> Option<u64> {
    let digits = value.get(..DIGITS).filter(|_| value.len() == PAYLOAD_BYTES)?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Creates a group that starts at the first event.
pub(super) fn create_group(node: &Node, group: &str) -> Result<()> {
    let line = match node.product {
        Product::Redis => format!("XGROUP CREATE {REDIS_STREAM} {group} 0"),
        _ => format!("EGROUP CREATE {group} FROM 0"),
    };
    call(node.address, &line).map(drop)
}

pub(super) fn delete_group(node: &Node, group: &str) -> Result<()> {
    let line = match node.product {
        Product::Redis => format!("XGROUP DESTROY {REDIS_STREAM} {group}"),
        _ => format!("EGROUP DELETE {group}"),
    };
    call(node.address, &line).map(drop)
}

impl Worker {
    /// Connects a worker of `group`. `options` contains extra arguments for each of the worker's read commands.
    pub(super) fn connect(node: &Node, group: &str, number: usize, options: &str) -> Result<Self> {
        let line = match node.product {
            Product::Redis => {
                format!(
                    "XREADGROUP GROUP {group} worker-{number} {options} STREAMS {REDIS_STREAM} >"
                )
            }
            _ => format!("EGROUP READ {group} worker-{number} {options}"),
        };
        Ok(Self {
            connection: Connection::open(node.address)?,
            product: node.product,
            group: group.to_owned(),
            read: command(&line),
            ack: Vec::new(),
            received: Vec::new(),
        })
    }

    /// Sends the acknowledgement of the last batch and the next read in one pipeline.
    pub(super) fn request_batch(&mut self) -> Result<()> {
        let ack = std::mem::take(&mut self.ack);
        self.connection.send(&[ack.as_slice(), &self.read].concat())?;
        if ack.is_empty() { Ok(()) } else { self.connection.receive(|_| {}) }
    }

    /// Receives the requested batch and prepares its acknowledgement. Returns false if the batch is empty.
    pub(super) fn receive_batch(&mut self) -> Result<bool> {
        let product = self.product;
        let (mut position, mut count, mut arguments) = (0, 0, Vec::new());
        self.connection.receive(|value| {
            self.received.extend(event_number(value));
            let is_argument = match product {
                // The name of the stream is followed by the id, the event name and the payload of each entry.
                Product::Redis => position % 3 == 1,
                // The reply starts with the keys `partition`, `delivery` and `next`, each followed by its value.
                _ => matches!(position, 1 | 3 | 5),
            };
            if is_argument {
                push_bulk(&mut arguments, value);
                count += 1;
            }
            position += 1;
        })?;
        if count == 0 {
            return Ok(false);
        }
        let head = match product {
            Product::Redis => ["XACK", REDIS_STREAM, &self.group],
            _ => ["EGROUP", "ACK", &self.group],
        };
        self.ack = format!("*{}\r\n", head.len() + count).into_bytes();
        head.iter().for_each(|word| push_bulk(&mut self.ack, word.as_bytes()));
        self.ack.extend(arguments);
        Ok(true)
    }

    /// Acknowledges the last batch without reading another.
    pub(super) fn acknowledge(&mut self) -> Result<()> {
        ensure!(!self.ack.is_empty(), "the group delivered no events");
        self.connection.send(&std::mem::take(&mut self.ack))?;
        self.connection.receive(|_| {})
    }
}

fn push_bulk(bytes: &mut Vec<u8>, value: &[u8]) {
    write!(bytes, "${}\r\n", value.len()).expect("writing to a vector cannot fail");
    bytes.extend_from_slice(value);
    bytes.extend_from_slice(b"\r\n");
}
