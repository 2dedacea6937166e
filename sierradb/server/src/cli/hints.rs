//! Parses the command line, and adds a suggestion to the error for common mistakes such as `--port`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, Parser};
use sierradb_protocol::{Syntax, escape_controls, quote_word};

use crate::cli::flags::Flags;

const DEFAULT_PORT: &str = "9090";

/// Parses the command line. The first of `words` is the program name.
///
/// # Errors
///
/// Returns clap's error, with a suggestion added for common mistakes.
pub fn parse_flags(words: &[OsString]) -> Result<Flags, clap::Error> {
    Flags::try_parse_from(words).map_err(|mut error| {
        if error.kind() == ErrorKind::DisplayHelp {
            error = host_after_help_flag(words).unwrap_or(error);
        } else if let Some(hint) = hint_for_error(&error, words) {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
        }
        // Errors repeat the arguments, and clap does not escape them.
        let mut texts = words.iter().map(|word| word.to_string_lossy());
        if error.use_stderr() && texts.any(|text| escape_controls(&text) != text) {
            let text = error.to_string();
            let lines = text.trim_start_matches("error: ").lines();
            let text: String =
                lines.map(|line| escape_controls(line).into_owned() + "\n").collect();
            return clap::Error::raw(error.kind(), text);
        }
        error
    })
}

/// For redis-cli, `-h` names the host. A health check that printed the help instead would always pass.
fn host_after_help_flag(words: &[OsString]) -> Option<clap::Error> {
    let host = flag_value("-h", words)?;
    let before: Vec<_> = words.iter().take_while(|word| *word != "-h").cloned().collect();
    let (command, _) = named_command(&before);
    if command.find_subcommand(&host).is_some() {
        return None;
    }
    let port = flag_value("-p", words).unwrap_or_else(|| DEFAULT_PORT.to_owned());
    let address = quote_word(format!("{host}:{port}"), Syntax::Shell);
    let advice = match client_subcommand(words) {
        Some(tool) => format!("; try `sierradb {tool} --server {address}`"),
        None if has_flag(&command, "client_address") => {
            format!("; try `sierradb --client-address {address}`")
        }
        None => String::new(),
    };
    Some(Flags::command().error(ErrorKind::UnknownArgument, format!("-h takes no value{advice}")))
}

fn hint_for_error(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let wrong = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return None,
    };
    let Some(ContextValue::String(wrong)) = error.get(wrong) else { return None };
    let (flag, value) = (wrong.as_str(), flag_value(wrong, words));
    let value = |otherwise: &str| value.clone().unwrap_or_else(|| otherwise.to_owned());
    let is_address = matches!(flag, "--address" | "--bind" | "--host" | "--listen" | "--url");
    if let Some(tool) = client_subcommand(words) {
        let server = match flag {
            "-p" | "--port" => format!("127.0.0.1:{}", value(DEFAULT_PORT)),
            _ if is_address => with_default_port(value("127.0.0.1")),
            _ if !flag.starts_with('-') && flag.contains(':') => flag.to_owned(),
            _ => return None,
        };
        return Some(format!(
            "try `sierradb {tool} --server {}`",
            quote_word(server, Syntax::Shell)
        ));
    }
    let (flag, value) = match flag {
        "-p" | "--port" => ("--client-address", format!("127.0.0.1:{}", value(DEFAULT_PORT))),
        _ if is_address => ("--client-address", with_default_port(value("127.0.0.1"))),
        "--data" | "--data-dir" | "--datadir" | "--db" | "--path" => ("--dir", value("./data")),
        "--auth" | "--password" | "--requirepass" => {
            return Some(
                "set the server's password with the environment variable SIERRA_AUTH_PASSWORD, or with auth.password in \
                 the configuration file. There is no flag, because other users can read command lines"
                    .to_owned(),
            );
        }
        path if error.kind() == ErrorKind::InvalidSubcommand && path.contains(['/', '.', '~']) => {
            ("--dir", path.to_owned())
        }
        _ => return None,
    };
    Some(format!("to run the server, try `sierradb {flag} {}`", quote_word(value, Syntax::Shell)))
}

/// Returns the innermost subcommand in `words`, and whether it or one above it connects to a server.
fn named_command(words: &[OsString]) -> (Command, bool) {
    let (mut command, mut connects) = (Flags::command(), false);
    for word in words.iter().skip(1) {
        if let Some(inner) = command.find_subcommand(word).cloned() {
            connects |= has_flag(&inner, "server");
            command = inner;
        }
    }
    (command, connects)
}

fn has_flag(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|flag| flag.get_id() == id)
}

/// Returns the words of the subcommand in `words` up to its first flag or address, if it connects to a server.
fn client_subcommand(words: &[OsString]) -> Option<String> {
    let command = Flags::command();
    let texts = words.iter().skip(1).filter_map(|word| word.to_str());
    let tool = texts.skip_while(|word| command.find_subcommand(word).is_none());
    let tool = tool.take_while(|word| !word.starts_with('-') && !word.contains(':'));
    let tool: Vec<_> = tool.map(|word| quote_word(word, Syntax::Shell)).collect();
    named_command(words).1.then(|| tool.join(" "))
}

fn with_default_port(address: String) -> String {
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { address } else { format!("{address}:{DEFAULT_PORT}") }
}

/// Returns the value in `flag value`, `flag=value` or `-fvalue`, unless it looks like another flag.
fn flag_value(flag: &str, words: &[OsString]) -> Option<String> {
    let mut words = words.iter().filter_map(|word| word.to_str());
    let value = words.find_map(|word| word.strip_prefix(flag))?;
    let attached = value.strip_prefix('=').or((flag.len() == 2).then_some(value));
    let value = if value.is_empty() { words.next()? } else { attached? };
    (!value.starts_with('-')).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_message(line: &str) -> String {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let error = parse_flags(&words).expect_err(line);
        assert_eq!(error.exit_code(), 2, "{line}");
        error.to_string()
    }

    #[test]
    fn hints_suggest_the_right_flag_with_the_given_value() {
        for (line, meant) in [
            ("sierradb ./data", "sierradb --dir ./data"),
            ("sierradb /var/lib/x", "sierradb --dir /var/lib/x"),
            ("sierradb --port 9091", "sierradb --client-address 127.0.0.1:9091"),
            ("sierradb --port=9091", "sierradb --client-address 127.0.0.1:9091"),
            ("sierradb -p 9091", "sierradb --client-address 127.0.0.1:9091"),
            ("sierradb --bind 127.0.0.1 --dir x", "sierradb --client-address 127.0.0.1:9090"),
            ("sierradb --bind 127.0.0.1:7 --dir x", "sierradb --client-address 127.0.0.1:7`"),
            ("sierradb bench --address 10.0.0.5:7", "sierradb bench --server 10.0.0.5:7`"),
            ("sierradb ping --port 9091", "sierradb ping --server 127.0.0.1:9091"),
            ("sierradb ping -hdb1", "sierradb ping --server db1:9090`"),
            ("sierradb ping -h group -p7", "sierradb ping --server group:7`"),
            ("sierradb -h db1", "sierradb --client-address db1:9090`"),
            (
                "sierradb cluster can-stop 0 -h db1",
                "sierradb cluster can-stop 0 --server db1:9090`",
            ),
            ("sierradb --data-dir ./x", "sierradb --dir ./x"),
            ("sierradb --requirepass secret", "SIERRA_AUTH_PASSWORD"),
        ] {
            let text = error_message(line);
            assert!(text.contains(meant), "{line}: {text}");
        }
    }

    #[test]
    fn usage_errors_escape_the_arguments_that_they_repeat() {
        let text = error_message("sierradb dump --since a\u{9b}\u{202e}");
        assert!(text.starts_with(r"error: invalid value 'a\u009b\u202e'"), "{text}");
        assert!(!text.contains(['\u{9b}', '\u{202e}']), "{text}");
    }

    #[test]
    fn usage_errors_that_match_no_common_mistake_get_no_hint() {
        assert!(!error_message("sierradb --nonsense").contains("to run the server"));
        assert!(!error_message("sierradb nonsense").contains("to run the server"));
        assert!(!error_message("sierradb verify").contains("to run the server"));
        assert!(parse_flags(&["sierradb".into(), "--dir".into(), "./data".into()]).is_ok());
    }
}
