//! Records the calls of a handler, and chooses their results.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;
use sierradb_client::store::HandlerError;

pub(crate) const HOLD_POLL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Script {
    words: Value,
    handled: Mutex<Vec<Value>>,
    is_released: AtomicBool,
}

impl Script {
    pub(crate) fn new(words: Value) -> Self {
        Self { words, ..Self::default() }
    }

    /// Returns the word of this call, unless it is a failure.
    pub(crate) fn play(&self, argument: Value) -> Result<&str, HandlerError> {
        let mut handled = self.handled.lock().unwrap();
        handled.push(argument);
        match self.words[handled.len() - 1].as_str() {
            Some("fail") => Err("private".into()),
            Some("park") => Err(HandlerError::park("poison")),
            word => Ok(word.unwrap_or("ok")),
        }
    }

    pub(crate) fn handled(&self) -> Value {
        self.handled.lock().unwrap().clone().into()
    }

    pub(crate) fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Relaxed)
    }
}
