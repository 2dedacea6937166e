//! Adapts the async API to `calls.rs`.

use std::sync::{Arc, OnceLock};

use sierradb_client::store::{self as api, Error, Event, HandlerError};

use crate::arguments::Bank;
use crate::script::{HOLD_POLL, Script};

macro_rules! wait {
    ($call:expr) => {
        $call.await
    };
}

macro_rules! callback {
    (|$argument:ident| $future:expr) => {
        async |$argument| {
            let $argument = &$argument;
            $future.await
        }
    };
}

#[path = "calls.rs"]
mod calls;

#[tokio::main(worker_threads = 1)]
pub(crate) async fn serve() {
    calls::serve().await;
}

async fn next(reader: &mut api::Reader<Bank>) -> Result<Option<Event<Bank>>, Error> {
    reader.next().await
}

async fn handle(
    script: Arc<Script>,
    worker: Arc<OnceLock<api::Worker>>,
    argument: serde_json::Value,
) -> Result<(), HandlerError> {
    let word = script.play(argument)?;
    while matches!(word, "hold" | "stop") && !script.is_released() {
        tokio::time::sleep(HOLD_POLL).await;
    }
    if word == "stop" {
        worker.get().unwrap().stop().await?;
    }
    Ok(())
}
