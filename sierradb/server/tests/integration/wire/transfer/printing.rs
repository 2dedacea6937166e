//! What the tools print cannot control the terminal, and their suggested commands mean what they say.

use std::io::Write;
use std::process::{Command, Stdio};

use sierradb_protocol::{Syntax, quote_word};

use super::{dump, history, import, try_dump};
use crate::process::{Outcome, Process, TestDir, command, skip};
use crate::resp::Fields;
use crate::wire::harness::{TestServer, connected};

const HOSTILE: &str = "a\x1b[2J\u{9b}\u{202e}\x7f\nerror: forged";

#[track_caller]
fn assert_harmless(text: &str) {
    assert!(text.contains(r"\u202e"), "{text:?}");
    assert!(!text.contains(['\x1b', '\u{9b}', '\u{202e}', '\x7f']), "{text:?}");
    assert!(!text.contains("\nerror: forged"), "{text:?}");
}

#[test]
fn dump_and_import_escape_control_characters_and_keep_them_in_the_data() {
    let ((old, mut client), new) = (connected(), TestServer::start());
    for _ in 0..2 {
        client.call_words(&["EAPPEND", HOSTILE, "E", "PAYLOAD", HOSTILE].map(str::as_bytes));
    }
    let dumped = dump(&old, &[]);
    assert_harmless(&dumped);
    assert_harmless(&try_dump(&old, &["--stream", &format!("{HOSTILE}2")]).exits(3).stderr);
    let field = serde_json::json!({ HOSTILE: 1 }).to_string();
    for input in [dumped.lines().last().unwrap(), &field] {
        for flags in [&["--partial"][..], &["--partial", "--dry-run"]] {
            assert_harmless(&import(&new, input, flags).exits(3).stderr);
        }
    }
    import(&new, &dumped, &[]).exits(0);
    assert_eq!(history(&dump(&new, &[]))[0]["payload"], HOSTILE);
}

#[test]
fn the_log_and_the_offline_tools_escape_control_characters() {
    let (dir, name) = (TestDir::new(), "a\x1b[2J\u{9b}\u{202e}");
    for tool in [
        &["verify", name][..],
        &["repair", name, "--bucket=0"],
        &["recover", name],
        &["restore", name, "b"],
    ] {
        assert_harmless(&Outcome::of(&mut command(&dir, tool)).text());
    }
    let flags = ["--dir", name, "--client-address", "127.0.0.1:0"];
    assert_harmless(&Process::spawn(&mut command(&dir, &flags)).ready().log());
}

#[test]
fn a_quoted_word_is_one_argument_in_a_shell() {
    for word in ["", "a b", "it's $HOME `id` \\", "~", HOSTILE] {
        let script = format!("printf '[%s]' {}", quote_word(word, Syntax::Shell));
        assert_eq!(
            Outcome::of(Command::new("bash").args(["-c", &script])).stdout,
            format!("[{word}]")
        );
    }
}

#[test]
fn the_suggested_trim_names_its_own_stream_in_redis_cli() {
    for stream in ["victim' BEFORE 1 KEY 'k", "a \"b\\", HOSTILE] {
        let ((old, mut client), new) = (connected(), TestServer::start());
        client.call_words(&["EAPPEND", stream, "E"].map(str::as_bytes));
        import(&new, &dump(&old, &[]), &[]).exits(0);
        client.call_words(&["ETRIM", stream, "BEFORE", "1"].map(str::as_bytes));
        let said = import(&new, &dump(&old, &[]), &[]).exits(3).stderr;
        let advice = said.lines().find_map(|line| line.rsplit_once(", send ")).unwrap().1;
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", &new.addr().port().to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let Ok(mut cli) = cli.spawn() else { return skip("redis-cli") };
        writeln!(cli.stdin.take().unwrap(), "{advice}").unwrap();
        cli.wait().unwrap();
        let events = new.resp3().call("EALL 0").list("events");
        assert!(events.is_empty(), "{advice}");
    }
}
