use proptest::prelude::*;

use super::*;
use crate::command::test_support::*;

#[test]
fn unknown_command_error_has_the_same_format_as_in_redis() {
    assert_eq!(
        refused("foo k"),
        "ERR unknown command 'foo', with args beginning with: 'k' ",
        "with the trailing blank"
    );
    assert_eq!(refused("FOO"), "ERR unknown command 'FOO', with args beginning with: ");
    let long = "x".repeat(200);
    let cut = "x".repeat(128);
    assert_eq!(
        refused(&format!("{long} {long} b")),
        format!("ERR unknown command '{cut}', with args beginning with: '{cut}' ")
    );
    assert_eq!(
        Command::from_args(&[]).unwrap_err().to_string(),
        "unknown command '', with args beginning with: "
    );
}

#[test]
fn the_unknown_command_error_truncates_arguments_at_128_bytes() {
    let line = format!("foo {}", "abcd ".repeat(1000));
    let listed = "'abcd' ".repeat(18);
    assert_eq!(
        refused(&line),
        format!("ERR unknown command 'foo', with args beginning with: {listed}'ab' ")
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]
    #[test]
    fn the_parser_never_panics_on_arbitrary_arguments(
        name in 0..crate::command::table::COMMANDS.len(),
        noise in prop::collection::vec(any_word(), 0..10),
    ) {
        let name = crate::command::table::COMMANDS[name].name;
        let mut words = vec![Bytes::from_static(name.as_bytes())];
        words.extend(noise);
        match Command::from_args(&words) {
            Ok(command) => prop_assert_eq!(Command::from_args(&command.to_args()), Ok(command)),
            Err(error) => prop_assert!(!error.to_string().is_empty()),
        }
    }
}

/// Generates an argument: usually a keyword or a plausible value, and otherwise random bytes.
fn any_word() -> impl Strategy<Value = Bytes> {
    let known = [
        "EVENT_ID",
        "PARTITION_KEY",
        "EXPECTED_VERSION",
        "TIMESTAMP",
        "PAYLOAD",
        "METADATA",
        "COUNT",
        "FROM",
        "MAP",
        "LATEST",
        "DEFAULT",
        "WINDOW",
        "PUSH",
        "PARTITIONS",
        "KEY",
        "NAME",
        "TAG",
        "OR",
        "SINCE",
        "NOPAYLOAD",
        "CHECK",
        "STREAM",
        "event",
        "any",
        "-",
        "+",
        "0",
        "1",
        "*",
        "1,2-3",
        "s",
        "s=1",
        "1=2",
        KEY,
        "",
    ];
    prop_oneof![
        4 => prop::sample::select(known.to_vec()).prop_map(|word| Bytes::from_static(word.as_bytes())),
        1 => any_bytes(),
    ]
}

#[test]
fn requests_round_trip_and_their_debug_output_has_no_password() {
    use crate::command::Entry;

    let hello = format!("HELLO 3 AUTH ann hush SETNAME n DATABASE_ID {KEY}");
    let rows = [
        ("ACL SHARE", "acl|share"),
        ("ACL GENPASS 5", "acl|genpass"),
        ("ACL DRYRUN ann AUTH hush", "acl|dryrun"),
        (&hello, "hello"),
        (&format!("{hello} LAYOUT"), "hello"),
        ("HELLO 2 LAYOUT", "hello"),
        ("CLIENT ORDERED on", "client|ordered"),
        ("EBACKUP MOMENT", "ebackup|moment"),
        ("EBACKUP MOMENT NOPAUSE", "ebackup|moment"),
        (&format!("EBACKUP DONE {KEY} 5 FOLLOW"), "ebackup|done"),
        ("EBACKUP FORGET", "ebackup|forget"),
        ("ESCAN s - + FIELDS 2 payload event_id", "escan"),
    ];
    for (line, name) in rows {
        let command = parsed(line);
        assert_eq!(command.to_args(), words(line));
        assert_eq!(Entry::of(&command).name(), name);
        assert!(!format!("{command:?}").contains("hush"));
    }
}

#[test]
fn no_command_is_larger_than_an_append() {
    let append = size_of::<crate::command::EAppend>();
    assert_eq!(size_of::<Command>(), append, "every request is moved as this, so box larger ones");
}
