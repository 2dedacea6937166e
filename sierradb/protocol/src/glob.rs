//! Redis-style glob patterns: `*`, `?`, `[abc]`, `[^a-z]`, and `\` to escape the next character.

use std::collections::BTreeSet;

/// Returns true if all of `text` matches `pattern`, ignoring ASCII case. The worst case takes about `pattern.len() *
/// text.len()` steps.
pub fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, |byte| byte.to_ascii_lowercase())
}

/// Like `glob_matches`, but case-sensitive, which is required for matching stream ids.
pub fn glob_matches_exactly(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, |byte| byte)
}

/// Returns true if `pattern` may match some longer text that starts with `beginning`. It is case-sensitive.
pub fn glob_begins(pattern: &[u8], beginning: &[u8]) -> bool {
    // A `*` can match any number of bytes, so several match states are possible at once. Each state is stored as the
    // length of the remaining pattern.
    let mut open = BTreeSet::new();
    add_match_states(pattern, &mut open);
    for byte in beginning {
        let before = std::mem::take(&mut open);
        for rest in before.iter().filter_map(|left| pattern.get(pattern.len() - left..)) {
            if rest.starts_with(b"*") {
                open.insert(rest.len());
            } else if let Some(after) = match_one(rest, *byte, |byte| byte) {
                add_match_states(after, &mut open);
            }
        }
    }
    open.iter().any(|left| *left > 0)
}

/// Adds the remaining pattern `rest` to the set of match states `open`, along with each state reached by skipping its
/// leading `*` characters.
fn add_match_states(rest: &[u8], open: &mut BTreeSet<usize>) {
    let mut rest = rest;
    while open.insert(rest.len())
        && let Some(after) = rest.strip_prefix(b"*")
    {
        rest = after;
    }
}

fn matches(pattern: &[u8], text: &[u8], fold: fn(u8) -> u8) -> bool {
    let (mut pattern, mut text) = (pattern, text);
    // The backtracking point: on a mismatch, the last star consumes one more byte.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if let Some(rest) = pattern.strip_prefix(b"*") {
            retry = Some((rest, text));
            pattern = rest;
            continue;
        }
        let step = match (pattern.is_empty(), text.split_first()) {
            (true, None) => return true,
            (false, Some((byte, rest))) => {
                match_one(pattern, *byte, fold).map(|after| (after, rest))
            }
            (true, Some(_)) | (false, None) => None,
        };
        if let Some((after, rest)) = step {
            (pattern, text) = (after, rest);
            continue;
        }
        let Some((after_star, skipped)) = retry else { return false };
        let Some((_, rest)) = skipped.split_first() else { return false };
        retry = Some((after_star, rest));
        (pattern, text) = (after_star, rest);
    }
}

/// Matches `byte` against the first element of `pattern`, and returns the rest of the pattern.
fn match_one(pattern: &[u8], byte: u8, fold: fn(u8) -> u8) -> Option<&[u8]> {
    let same = |expected: u8| fold(expected) == fold(byte);
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'[', rest @ ..] => match_class(rest, byte, fold),
        [b'\\', expected, rest @ ..] | [expected, rest @ ..] => same(*expected).then_some(rest),
        [] => None,
    }
}

/// Matches `byte` against a character class. `rest` starts after the `[`, and an unclosed class extends to the end.
fn match_class(rest: &[u8], byte: u8, fold: fn(u8) -> u8) -> Option<&[u8]> {
    let (mut rest, negated) = match rest {
        [b'^', rest @ ..] => (rest, true),
        rest => (rest, false),
    };
    let byte = fold(byte);
    let mut found = false;
    loop {
        rest = match rest {
            [] => break,
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [b'\\', one, after @ ..] => {
                found |= fold(*one) == byte;
                after
            }
            [low, b'-', high, after @ ..] => {
                let (low, high) = (fold(*low), fold(*high));
                found |= (low.min(high)..=low.max(high)).contains(&byte);
                after
            }
            [one, after @ ..] => {
                found |= fold(*one) == byte;
                after
            }
        };
    }
    (found != negated).then_some(rest)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_match_as_in_redis() {
        let rows = [
            ("*", "", true),
            ("*", "anything", true),
            ("", "", true),
            ("", "a", false),
            ("a", "", false),
            ("max*", "MaxClients", true),
            ("*port", "tcp.port", true),
            ("n*rk.*s", "network.max_clients", true),
            ("n*rk.*x", "network.max_clients", false),
            ("h?llo", "hallo", true),
            ("h?llo", "hllo", false),
            ("h[ae]llo", "hello", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hBllo", true),
            ("h[ae", "ha", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("a\\", "a\\", true),
            ("**a**", "bab", true),
        ];
        for (pattern, text, expected) in rows {
            let matched = glob_matches(pattern.as_bytes(), text.as_bytes());
            assert_eq!(matched, expected, "{pattern} {text}");
        }
    }

    #[test]
    fn exact_matching_is_case_sensitive() {
        for (pattern, text) in [("user-*", "user-1"), ("[a-c]", "b"), ("U", "U")] {
            assert!(glob_matches_exactly(pattern.as_bytes(), text.as_bytes()));
            let other: String = text
                .chars()
                .map(|it| {
                    if it.is_lowercase() {
                        it.to_ascii_uppercase()
                    } else {
                        it.to_ascii_lowercase()
                    }
                })
                .collect();
            assert!(!glob_matches_exactly(pattern.as_bytes(), other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn glob_begins_is_true_only_if_the_pattern_can_match_an_extension_of_the_prefix() {
        for pattern in ["*", "es:*", "es:stream:a", "e[st]:s*", "?s:stream:*", "*:a", "es:stream:?"]
        {
            assert!(glob_begins(pattern.as_bytes(), b"es:stream:"), "{pattern}");
        }
        for pattern in ["", "a*", "es:stream:", "es:partition:*", "ES:*", "es:s", "es"] {
            assert!(!glob_begins(pattern.as_bytes(), b"es:stream:"), "{pattern}");
        }
        assert!(glob_begins("*a".repeat(10_000).as_bytes(), "a".repeat(20).as_bytes()));
    }

    #[test]
    fn many_stars_do_not_cause_exponential_backtracking() {
        let pattern = "a*".repeat(200);
        assert!(!glob_matches(format!("{pattern}b").as_bytes(), "a".repeat(2000).as_bytes()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn matching_terminates_and_a_trailing_star_preserves_a_match(pattern in "[ab*?\\[\\]\\\\^-]{0,12}", text in "[ab]{0,12}") {
            let star = format!("{pattern}*");
            // Appending a star preserves a match, unless the star is escaped or ends up inside a class.
            let open = pattern.contains('[') || pattern.ends_with('\\');
            if glob_matches(pattern.as_bytes(), text.as_bytes()) && !open {
                prop_assert!(glob_matches(star.as_bytes(), text.as_bytes()));
            }
        }

        #[test]
        fn glob_begins_accepts_a_prefix_of_any_matching_text(pattern in "[ab*?]{1,6}", text in "[ab]{1,6}") {
            if glob_matches_exactly(pattern.as_bytes(), text.as_bytes()) {
                prop_assert!(glob_begins(pattern.as_bytes(), &text.as_bytes()[..text.len() - 1]));
            }
        }

        #[test]
        fn a_literal_pattern_matches_only_itself(a in "[a-c]{0,4}", b in "[a-c]{0,4}") {
            prop_assert_eq!(glob_matches(a.as_bytes(), b.as_bytes()), a == b);
        }
    }
}
