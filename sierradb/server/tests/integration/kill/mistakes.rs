//! The warnings of the server's log and of `sierradb group` for valid requests that are probably mistakes.

use crate::kill::fleet::Unit;
use crate::kill::ordered::call;
use crate::process::run_at;

#[test]
fn server_log_and_cli_warn_about_a_wildcard_in_a_group_prefix() {
    let unit = Unit::new(&[], &[]).started();
    call(&unit, "EGROUP CREATE plain FROM 0 PREFIX order-");
    call(&unit, "EGROUP CREATE starred FROM 0 NAME Paid PREFIX order-*");
    unit.logs("PREFIX has no wildcards");
    let log = unit.log();
    let [line] =
        Vec::from_iter(log.lines().filter(|it| it.contains("wildcards"))).try_into().unwrap();
    assert!(line.contains("starred") && line.contains("order-*"), "{line}");

    for (words, is_warned) in [("list", true), ("info starred", true), ("info plain", false)] {
        let err = run_at(unit.client, &format!("group {words}")).exits(0).stderr;
        assert_eq!(
            err.starts_with("warning: group 'starred': PREFIX has no wildcards"),
            is_warned,
            "{words}: {err}"
        );
    }
}

#[test]
fn warning_about_a_misused_option_is_logged_once_and_omits_the_option_value() {
    let unit = Unit::new(&[], &[]).started();
    let mistakes = [
        ("EWRITE * CHECK TAG ada* EVENT s E", "TAG has no wildcards"),
        ("EALL 0 TAG ada*", "TAG has no wildcards"),
        ("EMAPPEND 550e8400-e29b-41d4-a716-446655440000 t E TAG ada", "EMAPPEND has no option TAG"),
        ("EREAD STREAMS s NAME E", "EREAD STREAMS has no option NAME"),
    ];
    for (request, warning) in mistakes {
        call(&unit, request);
        call(&unit, request);
        unit.logs(warning);
    }
    let log = unit.log();
    assert!(mistakes.iter().all(|(_, warning)| log.matches(warning).count() == 1), "{log}");
    assert!(!log.contains("ada*"), "{log}");
}
