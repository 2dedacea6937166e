//! Builds the arguments of a request in the form that the parsers accept.

use std::fmt::Display;

use bytes::Bytes;

/// Collects the arguments of a request as it is encoded.
#[derive(Debug)]
pub(crate) struct Words(Vec<Bytes>);

impl Words {
    pub(crate) fn new(command: &'static str) -> Self {
        Self(vec![Bytes::from_static(command.as_bytes())])
    }

    pub(crate) fn keyword(&mut self, word: &'static str) {
        self.0.push(Bytes::from_static(word.as_bytes()));
    }

    /// Writes the option `name`, which has no value, if `is_set`.
    pub(crate) fn flag(&mut self, name: &'static str, is_set: bool) {
        if is_set {
            self.keyword(name);
        }
    }

    pub(crate) fn text(&mut self, value: impl Display) {
        self.0.push(Bytes::from(value.to_string()));
    }

    pub(crate) fn bytes(&mut self, value: Bytes) {
        self.0.push(value);
    }

    pub(crate) fn extend(&mut self, values: &[Bytes]) {
        self.0.extend_from_slice(values);
    }

    pub(crate) fn option(&mut self, name: &'static str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.keyword(name);
            self.text(value);
        }
    }

    pub(crate) fn option_bytes(&mut self, name: &'static str, value: Option<&Bytes>) {
        if let Some(value) = value {
            self.keyword(name);
            self.bytes(value.clone());
        }
    }

    pub(crate) fn repeat_option(&mut self, name: &'static str, values: &[Bytes]) {
        values.iter().for_each(|value| self.option_bytes(name, Some(value)));
    }

    pub(crate) fn finish(self) -> Vec<Bytes> {
        self.0
    }
}

/// Encodes the arguments that follow a command's name.
pub(crate) trait Encode {
    fn encode(&self, words: &mut Words);
}

impl Encode for Bytes {
    fn encode(&self, words: &mut Words) {
        words.bytes(self.clone());
    }
}

impl Encode for Option<Bytes> {
    fn encode(&self, words: &mut Words) {
        self.iter().for_each(|word| words.bytes(word.clone()));
    }
}

impl Encode for Vec<Bytes> {
    fn encode(&self, words: &mut Words) {
        words.extend(self);
    }
}
