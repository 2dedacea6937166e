use std::assert_matches;

use proptest::prelude::*;

use super::*;
use crate::command::test_support::*;
use crate::command::{Command, EAll, EPSub, ERead, ReadSources};
use crate::key::Key;
use crate::stream_id::StreamId;

/// The leading arguments of each form of request that accepts a filter.
const STARTS: [&str; 6] = [
    "EREAD PARTITIONS *",
    "EREAD PARTITIONS 1,2 FROM MAP 1=5",
    "EREAD KEY school",
    "EALL 0",
    "EALL 0 ORDERED",
    "EPSUB * FROM MAP 1=5",
];

fn filter_of(line: &str) -> Filter {
    match parsed(line) {
        Command::ERead(it) => it.filter,
        Command::EAll(it) => it.filter,
        Command::EPSub(it) => it.filter,
        other => panic!("{other:?}"),
    }
}

#[test]
fn eread_eall_and_epsub_parse_filters_identically() {
    let first = Selector::new().name("A").name("OR").prefix("order-");
    let filter =
        Filter::from(first).or(Selector::new().tag("x").tag("y")).since(5).without_payload();
    for start in STARTS {
        let line = format!("{start} name A PREFIX order- SINCE 5 NAME OR or TAG x nopayload TAG y");
        assert_eq!(filter_of(&line), filter, "{line}");
        assert_eq!(filter_of(&format!("{start} SINCE 0")), Filter::default().since(0));
        assert_eq!(filter_of(&format!("{start} NOPAYLOAD")), Filter::default().without_payload());
    }
}

#[test]
fn a_read_is_a_search_only_if_an_option_requires_it() {
    let is_search = |line| match parsed(line) {
        Command::ERead(it) => it.is_search(),
        Command::EAll(it) => it.is_search(),
        other => panic!("{other:?}"),
    };
    for line in [
        "EREAD PARTITIONS * BYTES 1 BLOCK 1",
        "EALL 0 COUNT 1",
        "EALL LATEST ORDERED BYTES 1 BLOCK 0",
    ] {
        assert!(!is_search(line), "{line}");
    }
    for line in [
        "EREAD KEY a",
        "EREAD PARTITIONS * TAG a",
        "EALL 0 BYTES 1",
        "EALL 0 BLOCK 0",
        "EALL LATEST",
        "EALL 0 ORDERED TAG a",
        "EALL 0 ORDERED WHOLE",
        "EALL 0 ORDERED REV",
    ] {
        assert!(is_search(line), "{line}");
    }
    assert!(filter_of("EALL 0 BYTES 1").is_empty() && filter_of("EALL 0 BLOCK 0").is_empty());
}

#[test]
fn filter_keywords_are_stream_ids_in_a_list_of_streams() {
    for line in ["EREAD STREAMS a NAME TAG OR", "ESUB a NAME TAG OR"] {
        assert_eq!(parsed(line).to_args().get(..5), words(line).get(..5));
    }
}

#[test]
fn eread_by_key_starts_at_sequence_0_by_default() {
    let sources = |line: &str| match parsed(line) {
        Command::ERead(read) => read.sources,
        other => panic!("{other:?}"),
    };
    let named = |from| ReadSources::Key { key: Key::Name(StreamId::new("7").unwrap()), from };
    assert_eq!(sources("EREAD KEY 7"), named(Some(0)));
    assert_eq!(sources("EREAD KEY 7 COUNT 1 FROM 812"), named(Some(812)));
    assert_eq!(sources("eread key 7 from latest"), named(None));
    let key = Key::Uuid(KEY.parse().unwrap());
    assert_eq!(
        sources(&format!("EREAD PARTITION_KEY {KEY}")),
        ReadSources::Key { key, from: Some(0) }
    );
}

#[test]
fn invalid_filter_is_rejected_with_a_specific_error() {
    let dangling = "OR needs NAME, PREFIX or TAG on both sides";
    let rows = [
        ("OR NAME a", dangling),
        ("NAME a OR", dangling),
        ("NAME a OR OR NAME b", dangling),
        ("NAME a OR SINCE 5", dangling),
        ("TAG", "missing value for TAG"),
        ("PREFIX ''", "PREFIX '' is not valid: it must be 1 to 255 bytes of UTF-8"),
        ("SINCE 1 SINCE 1", "since already specified"),
        ("NOPAYLOAD NOPAYLOAD", "nopayload already specified"),
        (
            "SINCE 9223372036855",
            "invalid timestamp '9223372036855': expected milliseconds between 0 and 9223372036854, counted from 1970",
        ),
    ];
    for start in STARTS {
        for (options, text) in rows {
            assert_eq!(refused(&format!("{start} {options}")), format!("INVALIDARG {text}"));
        }
        assert!(refused(&format!("{start} TAG a TAGS b")).ends_with("; did you mean TAG?"));
    }
    let mut request = words("EALL 0 NAME");
    request.push(Bytes::from_static(b"\xff"));
    let error = Command::from_args(&request);
    assert_matches!(error, Err(ParseError::Filter(FilterError::Value { word: "NAME", .. })));
}

#[test]
fn invalid_eread_streams_or_key_arguments_are_rejected_with_specific_errors() {
    let no_tag =
        "EREAD STREAMS does not support TAG: filters need PARTITIONS, KEY or PARTITION_KEY";
    let rows = [
        ("STREAMS a COUNT 1 tag x", no_tag),
        ("STREAMS a FROM MAP a=1 TAG x", no_tag),
        ("KEY a FROM MAP 1=2", "invalid FROM 'MAP' for a key: expected LATEST or a number"),
        ("KEY a FROM 1 FROM 1", "from already specified"),
        ("KEY ''", "invalid KEY '': expected 1 to 255 bytes of UTF-8 without null bytes"),
    ];
    for (options, text) in rows {
        assert_eq!(refused(&format!("EREAD {options}")), format!("INVALIDARG {text}"));
    }
}

#[test]
fn filter_parsing_fails_as_soon_as_an_option_is_repeated_too_often() {
    for start in STARTS {
        for word in ["NAME", "PREFIX", "TAG"] {
            let full = format!("{start} {}", format!("{word} a ").repeat(64));
            assert_eq!(filter_of(&format!("{full} OR {word} a")).check(), Ok(()));
            let text = format!("INVALIDARG {word} is given more than 64 times");
            assert_eq!(refused(&format!("{full} {word} a unparsed")), text);

            let longest = format!("{start} {word} {}", "x".repeat(255));
            assert_eq!(filter_of(&longest).check(), Ok(()));
            assert!(refused(&format!("{longest}x")).ends_with("1 to 255 bytes of UTF-8"));
        }
        let full = format!("{start} {}", ["TAG a"; 64].join(" OR "));
        assert_eq!(filter_of(&full).alternatives.len(), 64);
        assert_eq!(
            refused(&format!("{full} OR unparsed")),
            "INVALIDARG OR separates more than 64 alternatives"
        );
    }
}

fn any_filter() -> impl Strategy<Value = Filter> {
    let selector = any_selector().prop_filter("empty", |it| !it.is_empty());
    (prop::collection::vec(selector, 0..3), prop::option::of(0..=TIMESTAMP_MAX_MS), any::<bool>())
        .prop_map(|(alternatives, since_ms, omits_payload)| Filter {
            alternatives,
            since_ms,
            omits_payload,
        })
        .prop_filter("empty", |it| !it.is_empty())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn filtered_reads_round_trip(
        filter in any_filter(),
        key in any_key(),
        (from, count, bytes, block_ms) in any::<(Option<u64>, Option<u64>, Option<u64>, Option<u64>)>(),
        is_ordered: bool,
        start in prop::sample::select(vec!["", "FROM 0", "FROM MAP 1=2", "FROM MAP 1=2 DEFAULT 3"]),
    ) {
        let Command::EPSub(epsub) = parsed(&format!("EPSUB 1-3 {start}")) else { panic!("EPSUB") };
        let read = |sources| {
            Command::ERead(ERead { filter: filter.clone(), count, bytes, block_ms, ..ERead::new(sources) })
        };
        for command in [
            read(ReadSources::Key { key, from }),
            read(ReadSources::Partitions { partitions: epsub.partitions.clone(), from: epsub.from.clone() }),
            Command::EPSub(EPSub { filter: filter.clone(), ..epsub }),
            Command::EAll(EAll { filter: filter.clone(), count, is_ordered, bytes, block_ms, ..EAll::default() }),
        ] {
            prop_assert_eq!(Command::from_args(&command.to_args()), Ok(command));
        }
    }
}
