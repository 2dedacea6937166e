//! The codecs and upgrades that `connect` can choose.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sierradb_client::store::{BoxError, Codec, Json, Upgrades};

use crate::arguments::Bank;

pub(crate) fn codec(call: &Value) -> Upgrades<Bank> {
    match (call["codec"] == true, call["upgrades"] == true) {
        (false, false) => Upgrades::new(Json),
        (true, false) => Upgrades::new(Reversed),
        (false, true) => Upgrades::new(Json)
            .upgrade("Credited", "Deposited", |old| Ok(json!({ "amount": cents(&old)? / 100 }))),
        (true, true) => Upgrades::new(Reversed).convert("Credited", "Deposited", |old| match old {
            Bank::Credited { cents } => Ok(Bank::Deposited { amount: cents / 100 }),
            _ => Err("the event is no credit".into()),
        }),
    }
}

/// Stores the bytes of JSON in reverse order.
struct Reversed;

impl Codec<Bank> for Reversed {
    fn encode(&self, data: &Bank) -> Result<(String, Vec<u8>), BoxError> {
        Json.encode(data).map(|(name, payload)| (name, reversed(&payload)))
    }

    fn decode(&self, event_type: &str, payload: &[u8]) -> Result<Option<Bank>, BoxError> {
        let data = decode_reversed(payload)?;
        match event_type {
            "Credited" => Ok(Some(Bank::Credited { cents: cents(&data)? })),
            _ => Json.decode(event_type, &reversed(payload)),
        }
    }
}

pub(crate) fn encode_reversed<T: Serialize>(value: &T) -> Result<Vec<u8>, BoxError> {
    Ok(reversed(&serde_json::to_vec(value)?))
}

pub(crate) fn decode_reversed<T: DeserializeOwned>(payload: &[u8]) -> Result<T, BoxError> {
    Ok(serde_json::from_slice(&reversed(payload))?)
}

fn reversed(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().rev().copied().collect()
}

fn cents(data: &Value) -> Result<i64, BoxError> {
    Ok(data["cents"].as_i64().ok_or("the event has no cents")?)
}
