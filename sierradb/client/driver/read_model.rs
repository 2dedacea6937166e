//! The read model of the driver's projection, in memory or behind two commands.

use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use sierradb_client::store::HandlerError;

use crate::arguments::texts;

#[derive(Default)]
pub(crate) struct ReadModel {
    position_command: Value,
    commit_command: Value,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    mark: Option<String>,
    events: Vec<Value>,
}

impl ReadModel {
    pub(crate) fn new(call: &Value) -> Arc<Self> {
        let mark = call["mark"].as_str().map(str::to_owned);
        Arc::new(Self {
            position_command: call["position_command"].clone(),
            commit_command: call["commit_command"].clone(),
            table: Mutex::new(Table { mark, events: Vec::new() }),
        })
    }

    pub(crate) fn position(&self) -> Result<Option<String>, HandlerError> {
        match &self.position_command {
            Value::Null => Ok(self.table.lock().unwrap().mark.clone()),
            words => run(words, "").map(Some),
        }
    }

    pub(crate) fn commit(
        &self,
        events: Value,
        old: Option<String>,
        new: String,
    ) -> Result<(), HandlerError> {
        if !self.commit_command.is_null() {
            let input = json!({ "events": events, "old": old, "new": new });
            return run(&self.commit_command, &input.to_string()).map(drop);
        }
        let mut table = self.table.lock().unwrap();
        if table.mark == old {
            table.events.extend(events.as_array().unwrap().iter().cloned());
            table.mark = Some(new);
        }
        Ok(())
    }

    /// Returns the table, after replacing it with an empty one if a mark is given.
    pub(crate) fn projected(&self, mark: Option<&str>) -> Value {
        let mut table = self.table.lock().unwrap();
        if let Some(mark) = mark {
            *table = Table { mark: Some(mark.to_owned()), events: Vec::new() };
        }
        json!({ "mark": table.mark, "events": table.events })
    }
}

fn run(words: &Value, input: &str) -> Result<String, HandlerError> {
    let mut words = texts(words);
    let mut command = Command::new(words.next().unwrap());
    let mut child = command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let written = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("the command has failed: {}", output.status).into());
    }
    written?;
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
