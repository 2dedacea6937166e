//! Parses the command line, and adds a suggestion to the error for common mistakes such as `--port`.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use sierradb_protocol::{Syntax, quote_word};

use crate::cli::flags::Flags;

const DEFAULT_PORT: &str = "9090";

/// Parses the command line. The first of `words` is the program name.
///
/// # Errors
///
/// Returns clap's error, with a suggestion added for common mistakes.
pub fn parse_flags(words: &[OsString]) -> Result<Flags, clap::Error> {
    Flags::try_parse_from(words).map_err(|mut error| {
        // For redis-cli, this names the host. A health check that printed the help instead would always pass.
        if error.kind() == ErrorKind::DisplayHelp
            && let Some(host) = flag_value("-h", words)
            && Flags::command().find_subcommand(&host).is_none()
        {
            let port = flag_value("-p", words).unwrap_or_else(|| DEFAULT_PORT.to_owned());
            let flag = client_subcommand(words)
                .map_or("--client-address".to_owned(), |tool| format!("{tool} --server"));
            let text = format!(
                "-h takes no value; try `sierradb {flag} {}`",
                quote_word(format!("{host}:{port}"), Syntax::Shell)
            );
            return Flags::command().error(ErrorKind::UnknownArgument, text);
        }
        if let Some(hint) = hint_for_error(&error, words) {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
        }
        error
    })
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

/// Returns the name of the subcommand in `words`, if it connects to a server.
fn client_subcommand(words: &[OsString]) -> Option<String> {
    let command = Flags::command();
    let tool = words.iter().skip(1).find_map(|word| command.find_subcommand(word))?;
    let asks = tool.get_arguments().any(|flag| flag.get_id() == "server");
    asks.then(|| tool.get_name().to_owned())
}

fn with_default_port(address: String) -> String {
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { address } else { format!("{address}:{DEFAULT_PORT}") }
}

/// Returns the value in `flag value` or `flag=value`, unless it looks like another flag.
fn flag_value(flag: &str, words: &[OsString]) -> Option<String> {
    let mut words = words.iter().filter_map(|word| word.to_str());
    let value = words.find_map(|word| word.strip_prefix(flag))?;
    let value = if value.is_empty() { words.next()? } else { value.strip_prefix('=')? };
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
            ("sierradb --data-dir ./x", "sierradb --dir ./x"),
            ("sierradb --requirepass secret", "SIERRA_AUTH_PASSWORD"),
        ] {
            let text = error_message(line);
            assert!(text.contains(meant), "{line}: {text}");
        }
    }

    #[test]
    fn usage_errors_that_match_no_common_mistake_get_no_hint() {
        assert!(!error_message("sierradb --nonsense").contains("to run the server"));
        assert!(!error_message("sierradb nonsense").contains("to run the server"));
        assert!(!error_message("sierradb verify").contains("to run the server"));
        assert!(parse_flags(&["sierradb".into(), "--dir".into(), "./data".into()]).is_ok());
    }
}
