use crate::command::Command;

fn parse(line: &str) -> Result<Command, String> {
    let args: Vec<_> = line.split(' ').map(|it| bytes::Bytes::from(it.to_owned())).collect();
    Command::from_args(&args).map_err(|error| error.to_string())
}

#[test]
fn every_egroup_subcommand_round_trips() {
    for line in [
        "EGROUP HELP",
        "EGROUP LIST",
        "EGROUP CREATE g FROM LATEST LEASE 10000",
        "EGROUP CREATE g FROM MAP 1=5 2=7 LEASE 100 TRIES 3 NAME A OR PREFIX b- NOPAYLOAD",
        "EGROUP READ g w COUNT 5 BLOCK 0 WITHPOSITION WHOLE FIELDS 2 stream_id payload",
        "EGROUP ACK g 1 2 3",
        "EGROUP RELEASE g 1 2 3",
        "EGROUP PARK g 1 2 3 why",
        "EGROUP PARKED g",
        "EGROUP RETRY g",
        "EGROUP RETRY g 1 order-7 FROM 4",
        "EGROUP WAIT g 1 2 3",
        "EGROUP INFO g",
        "EGROUP DELETE g",
        "EGROUP CREATE g FROM MAP 1=5 LEASE 100 DELAY 5 REVISIT 1000 LANES 32",
        "EGROUP FAIL g 1 2 3 4 why",
        "EGROUP FAIL g 1 2 * 0",
        "EGROUP RESUME g",
        "EGROUP UPDATE g LEASE 100 TRIES NONE DELAY 0 REVISIT NONE PAUSED NO",
        "EGROUP UPDATE g TRIES 2 REVISIT 1000 PAUSED YES",
        "EGROUP SEEK g FROM CURRENT NAME A",
        "EGROUP SEEK g FROM MAP 1=5 LANES 1",
        "EGROUP SEEK g FROM MAP 1=5 ALL",
        "EGROUP SEEK g FROM LATEST",
        "EGROUP SEEK g FROM MAP 1=5 DRYRUN",
        "EGROUP SEEK g FROM AFTER 00000000000000010002000000000000000a",
        "EGROUP CREATE g FROM TIME 5 LEASE 100",
        "EGROUP SKIP g 1 2",
    ] {
        assert_eq!(parse(line).unwrap().to_args(), line.split(' ').collect::<Vec<_>>());
    }
}

#[test]
fn egroup_parse_errors_identify_the_invalid_argument() {
    for (line, error) in [
        ("EGROUP CREATE g NAME A", "needs FROM"),
        ("EGROUP CREATE a\"b FROM 0", "invalid group name"),
        ("EGROUP CREATE g FROM 0 LEASE 99", "invalid LEASE '99': expected a number from 100 to"),
        ("EGROUP CREATE g FROM 0 TRIES 0", "invalid TRIES '0'"),
        ("EGROUP READ g w\n", "invalid consumer name"),
        ("EGROUP READ g w COUNT 0", "invalid COUNT '0'"),
        ("EGROUP READ g w NAME A", "unknown option 'NAME' for EGROUP READ"),
        ("EGROUP ACK g 65536 1 1", "invalid partition '65536'"),
        ("EGROUP ACK g 1 x 1", "invalid delivery 'x'"),
        ("EGROUP RETRY g 1", "wrong number of arguments"),
        ("EGROUP FAIL g 1 2 3 3600001", "invalid delay '3600001'"),
        ("EGROUP FAIL g 1 2 3 4 two words", "wrong number of arguments"),
        ("EGROUP CREATE g FROM 0 LANES 33", "invalid LANES '33'"),
        ("EGROUP CREATE g FROM 0 REVISIT 999", "invalid REVISIT '999'"),
        ("EGROUP UPDATE g", "needs a setting"),
        ("EGROUP UPDATE g PAUSED 1", "invalid PAUSED '1'"),
        ("EGROUP UPDATE g LANES 2", "EGROUP SEEK"),
        ("EGROUP SEEK g FROM AFTER 5", "invalid AFTER '5'"),
        ("EGROUP SEEK g FROM today", "TIME <milliseconds>"),
        ("EGROUP SEEK g LANES 2", "needs FROM"),
    ] {
        let text = parse(line).unwrap_err();
        assert!(text.contains(error), "{line}: {text}");
    }
}
