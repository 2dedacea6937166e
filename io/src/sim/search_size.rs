//! Controls how many cases randomized tests try.
//!
//! A plain `cargo test` tries few seeds, inputs and process kills, so that it finishes quickly. With
//! `SIERRADB_TEST_SEARCH=long`, which the nightly run sets, the same tests try more cases.

/// Returns `long` if `SIERRADB_TEST_SEARCH` is `long`, and `short` otherwise.
///
/// # Panics
/// Panics if the variable is set to anything but `short` or `long`, so that a typo cannot silently shorten the tests in
/// CI.
#[expect(clippy::disallowed_methods, reason = "only tests call this, to choose how much they try")]
pub fn search_size<T>(short: T, long: T) -> T {
    let size = std::env::var_os("SIERRADB_TEST_SEARCH").unwrap_or_else(|| "short".into());
    assert!(size == "short" || size == "long", "SIERRADB_TEST_SEARCH must be short or long");
    if size == "long" { long } else { short }
}
