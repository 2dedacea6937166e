//! Reads the scenario files, and expands the shorthand in their steps.

use super::pattern::field;
use crate::error::Failure;
use serde_json::{Map, Value, json};
use std::path::Path;

/// The key rules that scenarios can ask for. The first is the default.
pub(super) const KEY_RULES: [&str; 3] = ["whole-name", "braces", "single"];

pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) key_rule: &'static str,
    pub(super) needs_cluster: bool,
    pub(super) steps: Vec<Value>,
}

impl Scenario {
    /// Reads all scenarios. Those with faults of servers come last, so that no election disturbs the others.
    pub(super) fn read_all(root: &Path) -> Result<Vec<Self>, Failure> {
        let dir = root.join("ci/clients/scenarios");
        let mut all = Vec::new();
        for entry in std::fs::read_dir(&dir).map_err(Failure::file(&dir))? {
            let path = entry.map_err(Failure::file(&dir))?.path();
            let invalid = |why: &str| Failure::Scenario(format!("{}: {why}", path.display()));
            let text = std::fs::read_to_string(&path).map_err(Failure::file(&path))?;
            let list: Vec<Value> =
                serde_json::from_str(&text).map_err(|it| invalid(&it.to_string()))?;
            for scenario in list.iter().map(Self::parse) {
                all.push(scenario.ok_or_else(|| {
                    invalid("a scenario needs a name, steps and a known key rule")
                })?);
            }
        }
        all.sort_by_key(|it| {
            (it.restores(), it.steps.iter().any(is_server_fault), it.name.clone())
        });
        Ok(all)
    }

    fn parse(json: &Value) -> Option<Self> {
        let key_rule =
            KEY_RULES.into_iter().find(|it| json.get("key_rule").is_none_or(|rule| rule == it))?;
        let mut steps = vec![json!({"call": "connect"})];
        steps.extend_from_slice(json["steps"].as_array()?);
        steps.push(json!({"fault": "heal"}));
        let needs_cluster = json["cluster"] == true;
        Some(Self { name: json["name"].as_str()?.to_owned(), key_rule, needs_cluster, steps })
    }

    pub(super) fn restores(&self) -> bool {
        self.steps.iter().any(|it| it["server"] == "restore")
    }
}

pub(super) fn is_server_fault(step: &Value) -> bool {
    step.get("server").is_some()
}

/// The values of `#` and `$name` in one driver's run of a scenario.
#[derive(Default)]
pub(super) struct Variables {
    pub(super) prefix: String,
    pub(super) saved: Map<String, Value>,
}

impl Variables {
    pub(super) fn expand(&self, value: &Value) -> Result<Value, Failure> {
        match value {
            Value::String(text) => self.substitute(text),
            Value::Array(items) => items.iter().map(|it| self.expand(it)).collect(),
            Value::Object(fields) => {
                let mut expanded = Map::new();
                for (name, value) in fields {
                    expanded.insert(plain(&self.substitute(name)?), self.expand(value)?);
                }
                let repeat = expanded.remove("repeat").and_then(|it| it.as_u64()).unwrap_or(1);
                if let Some(Value::Array(events)) = expanded.get_mut("events") {
                    *events = (0..repeat).flat_map(|_| events.iter().map(event)).collect();
                }
                Ok(expanded.into())
            }
            _ => Ok(value.clone()),
        }
    }

    /// A variable ends at a space. If it is the whole text, it keeps its type.
    fn substitute(&self, text: &str) -> Result<Value, Failure> {
        let text = text.replace('#', &self.prefix);
        let Some((before, rest)) = text.split_once('$').filter(|_| text != "$any") else {
            return Ok(text.into());
        };
        let (path, after) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
        match path.split('/').fold(self.saved.clone().into(), |it, name| field(&it, name)) {
            Value::Null => Err(Failure::Scenario(format!("${path} has no value"))),
            value if before.is_empty() && after.is_empty() => Ok(value),
            value => {
                Ok(format!("{before}{}{}", plain(&value), plain(&self.substitute(after)?)).into())
            }
        }
    }
}

/// Returns a string without its quotes, and any other value as JSON.
pub(super) fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn event(short: &Value) -> Value {
    match short.as_i64() {
        Some(amount @ 0..) => json!({"type": "Deposited", "amount": amount}),
        Some(amount) => json!({"type": "Withdrawn", "amount": -amount}),
        None => short.clone(),
    }
}
