//! The switches of generated mutants. Only the copy of the product that `cargo ci mutate` builds calls them.
//!
//! Each function takes the number of a mutant. It returns the mutant's result if that mutant is on, and otherwise the
//! original result. Either way, it counts whether the two differ. The state is global, because most expressions have no
//! `Io` in reach. A process sets the mutant once, before its first run, and the counters never affect a run.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

static ACTIVE: AtomicUsize = AtomicUsize::new(usize::MAX);

/// For each mutant, 0 if it cannot have differed, and otherwise one more than the number of its certain differences.
static COUNTERS: [AtomicU64; 1 << 16] = [const { AtomicU64::new(0) }; _];

/// Switches one mutant on for the rest of the process.
pub fn activate(number: u16) {
    ACTIVE.store(number.into(), Relaxed);
}

/// Returns how often each mutant differed. The count is 0 if that depended on an operand which was not evaluated.
pub fn differences() -> BTreeMap<usize, u64> {
    let counts = COUNTERS.iter().map(|it| it.load(Relaxed).checked_sub(1));
    counts.enumerate().filter_map(|(number, count)| Some((number, count?))).collect()
}

/// Returns whether to skip a call or an operand.
#[inline]
pub fn skips(number: u16) -> bool {
    count(number, 1);
    is_on(number)
}

/// Negates a condition.
#[inline]
pub fn negate(number: u16, value: bool) -> bool {
    value != skips(number)
}

/// Replaces one comparison by another.
#[inline]
pub fn compare<L: ?Sized, R: ?Sized>(
    number: u16,
    original: fn(&L, &R) -> bool,
    mutant: fn(&L, &R) -> bool,
    left: &L,
    right: &R,
) -> bool {
    let value = original(left, right);
    if value == mutant(left, right) { value } else { negate(number, value) }
}

/// Swaps `min` and `max`.
#[inline]
pub fn select<T: PartialEq>(
    number: u16,
    original: fn(T, T) -> T,
    mutant: fn(T, T) -> T,
    left: T,
    right: T,
) -> T {
    if left != right && skips(number) { mutant(left, right) } else { original(left, right) }
}

/// Returns whether the right operand of a swapped `&&` or `||` is evaluated. `is_and` names the original operator.
#[inline]
#[expect(clippy::fn_params_excessive_bools, reason = "only generated code calls this")]
pub fn needs_right(number: u16, is_and: bool, left: bool) -> bool {
    left == (is_and != is_on(number))
}

/// Returns the right operand of a swapped `&&` or `||`. The two operators differ if their operands do.
#[inline]
#[expect(clippy::fn_params_excessive_bools, reason = "only generated code calls this")]
pub fn right(number: u16, is_and: bool, right: bool) -> bool {
    let left = is_and != is_on(number);
    if left != right {
        count(number, 1);
    }
    right
}

/// Returns the value of a swapped `&&` or `||` whose right operand is not evaluated.
#[inline]
pub fn short_circuit(number: u16, is_and: bool) -> bool {
    count(number, 0);
    is_and == is_on(number)
}

#[inline]
fn is_on(number: u16) -> bool {
    ACTIVE.load(Relaxed) == usize::from(number)
}

#[inline]
fn count(number: u16, differences: u64) {
    // The counters are read only in a process with one run, which has one thread, so no atomic addition is needed.
    if let Some(counter) = COUNTERS.get(usize::from(number)) {
        counter.store(counter.load(Relaxed).max(1) + differences, Relaxed);
    }
}
