//! Replies of COMMAND, made from the table of commands.

use crate::command::table::{COMMANDS, find};
use crate::command::{Argument, ArgumentKind, CommandQuery, Entry};
use crate::glob::glob_matches;
use crate::value::Sink;

/// Writes the reply of COMMAND and its subcommands.
pub fn write_command_reply<S: Sink + ?Sized>(sink: &mut S, query: &CommandQuery) {
    match query {
        CommandQuery::All => write_infos(sink),
        CommandQuery::Count => sink.integer(u64::try_from(COMMANDS.len()).unwrap_or(u64::MAX)),
        CommandQuery::List { pattern } => write_names(sink, pattern.as_deref()),
        CommandQuery::Info(names) if names.is_empty() => write_infos(sink),
        CommandQuery::Info(names) => {
            sink.array(names.len());
            for name in names {
                match Entry::find(name) {
                    Some(entry) => entry.write_info(sink),
                    None => sink.null(),
                }
            }
        }
        CommandQuery::Docs(names) if names.is_empty() => {
            write_docs(sink, &Entry::commands().collect::<Vec<_>>())
        }
        CommandQuery::Docs(names) => {
            let found: Vec<_> = names.iter().filter_map(|name| Entry::find(name)).collect();
            write_docs(sink, &found);
        }
        CommandQuery::Help => write_help(sink, "COMMAND"),
    }
}

/// Writes the reply to `<command> HELP`: each subcommand with its summary.
pub fn write_help<S: Sink + ?Sized>(sink: &mut S, command: &str) {
    let subcommands = find(command.as_bytes()).map_or(&[][..], |spec| spec.subcommands);
    sink.array(1 + 2 * subcommands.len());
    sink.simple(&format!("{command} <subcommand> [<arg> [value] ...]. Subcommands are:"));
    for spec in subcommands {
        sink.simple(spec.name);
        sink.simple(&format!("    {}", spec.summary));
    }
}

fn write_infos<S: Sink + ?Sized>(sink: &mut S) {
    sink.array(COMMANDS.len());
    Entry::commands().for_each(|entry| entry.write_info(sink));
}

fn write_docs<S: Sink + ?Sized>(sink: &mut S, commands: &[Entry]) {
    sink.map(commands.len());
    commands.iter().for_each(|entry| entry.write_docs(sink));
}

fn write_names<S: Sink + ?Sized>(sink: &mut S, pattern: Option<&[u8]>) {
    let names: Vec<_> = Entry::all()
        .map(Entry::name)
        .filter(|name| pattern.is_none_or(|glob| glob_matches(glob, name.as_bytes())))
        .collect();
    sink.array(names.len());
    names.iter().for_each(|name| sink.bulk(name.as_bytes()));
}

impl Entry {
    /// Writes the ten elements of a `COMMAND INFO` entry: name, arity, flags, three key positions (all 0), categories,
    /// tips, key specs and subcommands.
    fn write_info<S: Sink + ?Sized>(self, sink: &mut S) {
        sink.array(10);
        sink.bulk(self.name().as_bytes());
        sink.integer_i64(self.spec.arity);
        write_words(sink, self.spec.flags.iter().filter_map(|flag| flag.as_str()));
        sink.integer(0);
        sink.integer(0);
        sink.integer(0);
        write_words(sink, self.categories().map(|name| format!("@{name}")));
        sink.array(0);
        sink.array(0);
        sink.array(self.spec.subcommands.len());
        self.subcommands().for_each(|entry| entry.write_info(sink));
    }

    fn write_docs<S: Sink + ?Sized>(self, sink: &mut S) {
        let Self { spec, .. } = self;
        sink.bulk(self.name().as_bytes());
        sink.map(4 + usize::from(!spec.subcommands.is_empty()));
        sink.bulk(b"summary");
        sink.bulk(spec.summary.as_bytes());
        sink.bulk(b"since");
        sink.bulk(spec.since.as_bytes());
        sink.bulk(b"group");
        sink.bulk(spec.group.as_bytes());
        sink.bulk(b"arguments");
        write_arguments(sink, spec.arguments);
        if !spec.subcommands.is_empty() {
            sink.bulk(b"subcommands");
            sink.map(spec.subcommands.len());
            self.subcommands().for_each(|entry| entry.write_docs(sink));
        }
    }
}

fn write_words<S: Sink + ?Sized>(sink: &mut S, words: impl Iterator<Item = impl AsRef<str>>) {
    let words: Vec<_> = words.collect();
    sink.array(words.len());
    words.into_iter().for_each(|word| sink.simple(word.as_ref()));
}

fn write_arguments<S: Sink + ?Sized>(sink: &mut S, arguments: &[Argument]) {
    sink.array(arguments.len());
    arguments.iter().for_each(|argument| write_argument(sink, argument));
}

fn write_argument<S: Sink + ?Sized>(sink: &mut S, argument: &Argument) {
    let (kind, parts) = match argument.kind {
        ArgumentKind::String => ("string", None),
        ArgumentKind::Integer => ("integer", None),
        ArgumentKind::UnixTime => ("unix-time", None),
        ArgumentKind::Pattern => ("pattern", None),
        ArgumentKind::PureToken => ("pure-token", None),
        ArgumentKind::OneOf(parts) => ("oneof", Some(parts)),
        ArgumentKind::Block(parts) => ("block", Some(parts)),
    };
    let flags = [argument.optional.then_some("optional"), argument.multiple.then_some("multiple")];
    let has_flags = flags.iter().any(Option::is_some);
    let entries = [argument.token.is_some(), has_flags, parts.is_some()];
    sink.map(2 + entries.into_iter().filter(|present| *present).count());
    sink.bulk(b"name");
    sink.bulk(argument.name.as_bytes());
    sink.bulk(b"type");
    sink.bulk(kind.as_bytes());
    if let Some(token) = argument.token {
        sink.bulk(b"token");
        sink.bulk(token.as_bytes());
    }
    if has_flags {
        // redis-cli requires simple strings for an argument's flags, and bulk strings in the rest of the reply.
        sink.bulk(b"flags");
        write_words(sink, flags.into_iter().flatten());
    }
    if let Some(parts) = parts {
        sink.bulk(b"arguments");
        write_arguments(sink, parts);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::reply::fields::Fields;
    use crate::value::Value;

    fn reply(query: CommandQuery) -> Value {
        Value::collect(|sink| write_command_reply(sink, &query))
    }

    fn names(words: &[&'static str]) -> Vec<Bytes> {
        words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect()
    }

    #[test]
    fn command_info_returns_ten_elements_or_null_for_an_unknown_name() {
        let value = reply(CommandQuery::Info(names(&["eappend", "get", "CLIENT|id"])));
        let [append, get, id] = value.items().unwrap() else { panic!("three") };
        let append = append.items().unwrap();
        assert_eq!(append.len(), 10);
        assert_eq!(append[0], Value::Bulk("eappend".into()));
        assert_eq!(append[1], Value::Integer(-3));
        assert_eq!(append[2], Value::Array(vec![Value::Simple("write".into())]));
        assert_eq!(append[3..6], [Value::Integer(0), Value::Integer(0), Value::Integer(0)]);
        assert_eq!(*get, Value::Null);
        assert_eq!(id.items().unwrap()[0], Value::Bulk("client|id".into()));
    }

    #[test]
    fn command_count_matches_the_length_of_info_and_docs() {
        let Value::Integer(count) = reply(CommandQuery::Count) else { panic!("a number") };
        for query in [CommandQuery::All, CommandQuery::Info(vec![])] {
            assert_eq!(i64::try_from(reply(query).items().unwrap().len()), Ok(count));
        }
        let docs = reply(CommandQuery::Docs(vec![]));
        assert_eq!(i64::try_from(Fields::of(&docs).unwrap().keys().count()), Ok(count));
    }

    #[test]
    fn command_list_returns_only_names_that_match_the_glob_pattern() {
        let pattern = Some(Bytes::from_static(b"EP*"));
        let value = reply(CommandQuery::List { pattern });
        let names: Vec<_> = value.items().unwrap().iter().map(|v| v.text().unwrap()).collect();
        assert_eq!(names, ["epscan", "epseek", "epseq", "epsub"]);
    }

    #[test]
    fn command_docs_includes_the_arguments() {
        let value = reply(CommandQuery::Docs(names(&["ESCAN", "nosuch"])));
        let docs = Fields::of(&value).unwrap();
        let escan = Fields::of(docs.get("escan").unwrap()).unwrap();
        let keys: Vec<_> = escan.keys().collect();
        assert_eq!(keys, ["summary", "since", "group", "arguments"]);
        let arguments = escan.get("arguments").unwrap().items().unwrap();
        let last = Fields::of(arguments.last().unwrap()).unwrap();
        assert_eq!(last.get("token").unwrap(), &Value::Bulk("FIELDS".into()));
        let optional = Value::Array(vec![Value::Simple("optional".into())]);
        assert_eq!(last.get("flags").unwrap(), &optional);
    }

    #[test]
    fn command_docs_includes_subcommands() {
        let value = reply(CommandQuery::Docs(names(&["client"])));
        let docs = Fields::of(&value).unwrap();
        let client = Fields::of(docs.get("client").unwrap()).unwrap();
        let subcommands = Fields::of(client.get("subcommands").unwrap()).unwrap();
        assert!(subcommands.get("client|setinfo").is_ok());
    }

    #[test]
    fn help_lists_every_subcommand_with_its_summary() {
        let value = Value::collect(|sink| write_help(sink, "CONFIG"));
        let lines: Vec<_> = value.items().unwrap().iter().map(|v| v.text().unwrap()).collect();
        assert_eq!(
            lines,
            [
                "CONFIG <subcommand> [<arg> [value] ...]. Subcommands are:",
                "GET",
                "    Returns the settings that match a pattern.",
                "HELP",
                "    Lists the subcommands.",
                "RESETSTAT",
                "    Resets the request, error, traffic and subscription counters of INFO.",
                "SET",
                "    Changes settings atomically, until the server restarts.",
            ]
        );
    }
}
