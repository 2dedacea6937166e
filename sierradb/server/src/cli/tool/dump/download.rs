//! Formats the web console's downloads as dumps.

use sierradb_console::{DumpContent, DumpLine};
use sierradb_protocol::escape_controls;

use super::printer::{END_FIELD, KEY_RULE_FIELD, NUMBER_FIELD};
use super::trims::format_trim_line;
use crate::serve::pubsub::json;

pub(in crate::cli) fn format_download_line(line: &DumpLine<'_>) -> String {
    let mut json = match line.content {
        DumpContent::Event(event) => {
            let mut json = json::encode_event(event.view(), None);
            json.boolean("ordered", true);
            json
        }
        DumpContent::Trim { stream, first_version } => format_trim_line(stream, first_version),
    };
    if let Some(rule) = line.key_rule {
        json.text(KEY_RULE_FIELD, rule);
    }
    json.number(NUMBER_FIELD, line.number);
    json.boolean(END_FIELD, line.is_last);
    escape_controls(&json.finish()).into_owned()
}
