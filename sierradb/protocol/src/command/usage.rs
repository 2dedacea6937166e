//! The syntax line of a command, generated from its table entry.

use std::fmt::Write;

use crate::command::spec::{Argument, ArgumentKind, Spec};
use crate::command::table;

/// The SierraDB-specific command groups. Their arity errors include the command's syntax, which Redis users do not
/// know. Other commands use Redis's exact error messages, because client libraries match on that text.
const NATIVE_GROUPS: [&str; 3] = ["event", "subscription", "cluster"];

/// Formats the syntax of `arguments`, each preceded by a space: ` <stream_id> [COUNT <count>]`.
pub fn syntax(arguments: &[Argument]) -> String {
    arguments.iter().fold(String::new(), |mut text, argument| {
        write!(text, " {}", format_argument(argument)).expect("writing to a String cannot fail");
        text
    })
}

/// Returns the syntax line of a SierraDB-specific command, or `None` for Redis commands and commands with subcommands.
pub(crate) fn native_usage(command: &str) -> Option<String> {
    let spec = table::find(command.as_bytes())?;
    let Spec { name, group, arguments, subcommands, .. } = *spec;
    let is_own = NATIVE_GROUPS.contains(&group) && subcommands.is_empty();
    is_own.then(|| format!("{name}{}", syntax(arguments)))
}

fn format_argument(argument: &Argument) -> String {
    let join = |parts: &[Argument], by: &str| {
        parts.iter().map(format_argument).collect::<Vec<_>>().join(by)
    };
    let value = match argument.kind {
        ArgumentKind::PureToken => String::new(),
        ArgumentKind::OneOf(parts) => join(parts, " | "),
        ArgumentKind::Block(parts) => join(parts, " "),
        ArgumentKind::String
        | ArgumentKind::Integer
        | ArgumentKind::UnixTime
        | ArgumentKind::Pattern => format!("<{}>", argument.name),
    };
    let word = match argument.token {
        Some(token) if value.is_empty() => token.to_owned(),
        Some(token) => format!("{token} {value}"),
        None => value,
    };
    let is_choice = matches!(argument.kind, ArgumentKind::OneOf(_));
    let is_group = matches!(argument.kind, ArgumentKind::Block(_)) && argument.multiple;
    let word = match (argument.optional, is_choice && argument.token.is_none() || is_group) {
        (true, _) => format!("[{word}]"),
        (false, true) => format!("({word})"),
        (false, false) => word,
    };
    if argument.multiple { format!("{word} …") } else { word }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sierradb_specific_commands_have_a_usage_line() {
        assert_eq!(
            native_usage("ESINFO").unwrap(),
            "ESINFO <stream_id> [KEY <name> | PARTITION_KEY <partition_key>]"
        );
        for name in ["PING", "CLIENT", "ECHO", "ECLUSTER", "SUBSCRIBE", "nothing"] {
            assert_eq!(native_usage(name), None, "{name}");
        }
    }
}
