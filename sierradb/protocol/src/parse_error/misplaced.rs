//! Hints for an option that belongs to another command, or to another place in the request.

const FILTER: &[&str] = &["NAME", "PREFIX", "TAG", "SINCE", "NOPAYLOAD"];

/// Each entry has a list of commands, options that those commands reject, and a hint that says where the options are
/// valid.
const HINTS: &[(&[&str], &[&str], &str)] = &[
    (
        &["EAPPEND", "EMAPPEND"],
        &["TAG"],
        "only EWRITE stores tags: EWRITE * EVENT <stream_id> <event_name> TAG <tag>",
    ),
    (
        &["EAPPEND", "EMAPPEND"],
        &["CHECK"],
        "only EWRITE has conditions: EWRITE * CHECK <condition> EVENT <stream_id> <event_name>",
    ),
    (
        &["EMAPPEND"],
        &["KEY"],
        "only EWRITE takes a key by name: EWRITE * KEY <name> EVENT <stream_id> <event_name>",
    ),
    (
        &["EWRITE"],
        &["EVENT_ID", "EXPECTED_VERSION", "TIMESTAMP", "PAYLOAD", "METADATA", "TAG"],
        "the options of an event follow its EVENT <stream_id> <event_name>",
    ),
    (
        &["EWRITE"],
        &["NAME", "PREFIX"],
        "a condition begins with CHECK, and comes before the first EVENT",
    ),
    (
        &["ESCAN", "EPSCAN", "ESUB", "EREAD STREAMS"],
        FILTER,
        "filters need EREAD KEY, EREAD PARTITIONS, EALL or EPSUB",
    ),
    (&["EGROUP READ"], FILTER, "a group gets its filter from EGROUP CREATE"),
    (
        &["EGROUP READ"],
        &["FROM", "LEASE", "TRIES", "DELAY", "REVISIT", "LANES"],
        "a group gets this option from EGROUP CREATE",
    ),
    (&["EGROUP UPDATE"], FILTER, "change the filter with EGROUP SEEK"),
    (&["EGROUP UPDATE"], &["FROM", "LANES"], "change this option with EGROUP SEEK"),
    (
        &["EGROUP SEEK"],
        &["LEASE", "TRIES", "DELAY", "REVISIT", "PAUSED"],
        "change this option with EGROUP UPDATE",
    ),
    (
        &["EGROUP CREATE"],
        &["COUNT", "BLOCK", "FIELDS", "WITHPOSITION", "WHOLE"],
        "workers give this option to EGROUP READ",
    ),
    (
        &["ESCAN", "EPSCAN", "EREAD"],
        &["WITHPOSITION"],
        "to read positions, use EALL with ORDERED, or EGET",
    ),
    (&["ESCAN", "EPSCAN"], &["BLOCK"], "to wait for new events, use EREAD"),
    (
        &["ESUB", "EPSUB", "EREAD STREAMS"],
        &["REV"],
        "only ESCAN, EPSCAN, EREAD KEY and EALL read backwards",
    ),
    (
        &["EREAD", "EPSUB", "EGROUP CREATE", "EGROUP READ"],
        &["ORDERED"],
        "only EALL reads all partitions in one order",
    ),
];

/// Returns a hint if `word`, which `command` rejected, is a valid option elsewhere.
///
/// A word in mixed case, such as `Tag`, is more likely the rest of an event name, so it gets no hint.
pub(crate) fn hint(command: &str, word: &[u8]) -> Option<&'static str> {
    let is_mixed =
        word.iter().any(u8::is_ascii_uppercase) && word.iter().any(u8::is_ascii_lowercase);
    let is_word = |option: &&str| !is_mixed && word.eq_ignore_ascii_case(option.as_bytes());
    let row = HINTS
        .iter()
        .find(|(commands, options, _)| commands.contains(&command) && options.iter().any(is_word));
    row.map(|(.., hint)| *hint)
}
