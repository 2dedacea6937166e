//! Assertion helpers for the `offline` role. They attribute all violations to the `offline` checker.

use std::fmt::Debug;

use crate::violation::{CheckResult, Violation};

const MAX_VALUE_CHARS: usize = 1_500;

macro_rules! ensure {
    ($holds:expr, $code:expr, $($detail:tt)+) => {
        $crate::violation::require($holds, "offline", $code, || format!($($detail)+))?
    };
}
pub(super) use ensure;

pub(super) fn violation(code: &str, detail: impl Into<String>) -> Violation {
    Violation::new("offline", code, detail)
}

pub(super) fn ensure_eq<T: PartialEq + Debug>(code: &str, found: T, expected: T) -> CheckResult {
    ensure!(
        found == expected,
        code,
        "found {}, expected {}",
        short_debug(&found),
        short_debug(&expected)
    );
    Ok(())
}

pub(super) fn ensure_items_eq<T: PartialEq + Debug>(
    code: &str,
    found: &[T],
    expected: &[T],
) -> CheckResult {
    let equal = found.iter().zip(expected).take_while(|(one, other)| one == other).count();
    ensure_eq(code, (equal, found.get(equal)), (equal, expected.get(equal)))
}

pub(super) fn ensure_ok<T, E: Debug>(code: &str, result: Result<T, E>) -> CheckResult<T> {
    result.map_err(|error| violation(code, short_debug(&error)))
}

pub(super) fn ensure_err<T, E: Debug>(
    code: &str,
    result: Result<T, E>,
    is_expected: impl FnOnce(&E) -> bool,
) -> CheckResult {
    let error = result.err();
    ensure!(error.as_ref().is_some_and(is_expected), code, "the error is {}", short_debug(&error));
    Ok(())
}

fn short_debug(value: &impl Debug) -> String {
    format!("{value:?}").chars().take(MAX_VALUE_CHARS).collect()
}
