//! Makes a scenario of each pair of a failure and a kind of call.

use serde_json::{Value, json};

/// `--quick` tries each failure with one in this many kinds of calls.
const QUICK_SHARE: usize = 4;

pub(super) fn scenarios(failures: &[Value], calls: &[Value]) -> Vec<Value> {
    let mut scenarios = Vec::new();
    for (row, failure) in failures.iter().enumerate() {
        for (column, call) in calls.iter().enumerate() {
            let name = |it: &Value| it["name"].as_str().unwrap_or_default().to_owned();
            scenarios.push(json!({
                "name": format!("table of failures, {}: {}", name(failure), name(call)),
                "key_rule": "single",
                "cluster": true,
                "tls": true,
                "quick": (row + column) % QUICK_SHARE == 0,
                "steps": steps(failure, call),
            }));
        }
    }
    scenarios
}

fn steps(failure: &Value, call: &Value) -> Vec<Value> {
    // The failure has the options of `connect`, the call has the words of its request, and only one has the error.
    let fill = |step: &Value| {
        let mut fields = step.as_object().cloned().unwrap_or_default();
        if step["call"] == "connect" {
            fields.insert("route".to_owned(), false.into());
            fields.extend(failure["connect"].as_object().cloned().unwrap_or_default());
        }
        for (name, value) in [("request", &call["request"]), ("error", &failure["error"])] {
            if step[name] == format!("${name}") {
                fields.insert(name.to_owned(), value.clone());
            }
        }
        Value::from(fields)
    };
    let list = |steps: &Value| Vec::from_iter(steps.as_array().into_iter().flatten().map(fill));
    let parts: &[&str] =
        if failure["error"].is_null() { &["steps", "again"] } else { &["failing"] };
    let limited =
        parts.iter().map(|it| json!({"within": failure["within"], "steps": list(&call[it])}));
    let mut steps = list(&failure["before"]);
    steps.push(fill(&json!({"call": "connect"})));
    steps.extend([&call["before"], &failure["faults"]].into_iter().flat_map(list).chain(limited));
    steps
}
