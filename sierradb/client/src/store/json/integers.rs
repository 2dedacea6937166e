//! Carries integers of more than 64 bits through a `serde_json::Value`, which rounds them to floats.
//!
//! Each such integer gets a float of its own, which is the nearest one unless that is taken. So its digits can be restored
//! wherever an upgrade has moved it. Other numbers lose nothing that serde would pass to a type.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Error, Value};

/// The digits for the bits of each float that stands for an integer.
#[derive(Default)]
pub(crate) struct LargeIntegers(BTreeMap<u64, String>);

impl LargeIntegers {
    pub(crate) fn parse(json: &[u8]) -> Result<(Value, Self), Error> {
        let value = serde_json::from_slice(json)?;
        let (mut large, mut taken) = (BTreeMap::new(), BTreeSet::new());
        replace_numbers(json, |text, bits| {
            let is_small = text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok();
            if is_small || text.contains(['.', 'e', 'E']) {
                taken.insert(bits);
            } else {
                large.insert(text.to_owned(), bits);
            }
            None
        });
        if large.is_empty() {
            return Ok((value, Self::default()));
        }
        let mut sorted: Vec<_> = large.values_mut().collect();
        sorted.sort();
        let mut next = 0;
        for bits in sorted {
            *bits = next.max(*bits);
            while taken.contains(bits) {
                *bits += 1;
            }
            next = *bits + 1;
        }
        let json = replace_numbers(json, |text, _| {
            large.get(text).map(|bits| format!("{:e}", f64::from_bits(*bits)))
        });
        let digits = large.into_iter().map(|(text, bits)| (bits, text)).collect();
        Ok((serde_json::from_slice(&json)?, Self(digits)))
    }

    pub(crate) fn write(&self, value: &Value) -> Result<Vec<u8>, Error> {
        let json = serde_json::to_vec(value)?;
        if self.0.is_empty() {
            return Ok(json);
        }
        Ok(replace_numbers(&json, |text, bits| {
            self.0.get(&bits).filter(|_| text.contains(['.', 'e'])).cloned()
        }))
    }
}

/// Copies valid JSON. `replace` gets the text of each number, and the bits of the nearest float.
fn replace_numbers(json: &[u8], mut replace: impl FnMut(&str, u64) -> Option<String>) -> Vec<u8> {
    let (mut copy, mut bytes) = (Vec::with_capacity(json.len()), json.iter().copied().peekable());
    let mut is_in_string = false;
    while let Some(byte) = bytes.next() {
        if is_in_string || !matches!(byte, b'-' | b'0'..=b'9') {
            copy.push(byte);
            is_in_string ^= byte == b'"';
            if byte == b'\\' {
                copy.extend(bytes.next());
            }
            continue;
        }
        let mut text = String::from(char::from(byte));
        while let Some(byte) = bytes.next_if(|it| it.is_ascii_digit() || b"+-.eE".contains(it)) {
            text.push(char::from(byte));
        }
        let new = text.parse().ok().and_then(|float: f64| replace(&text, float.to_bits()));
        copy.extend(new.unwrap_or(text).bytes());
    }
    copy
}
