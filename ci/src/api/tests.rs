//! Tests the API compatibility check on small crates, using the real rustdoc.

use super::check::breaking_changes;
use super::{listing, rustdoc};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

const RELEASED: &str = "
    mod codes { #[derive(Clone)] pub enum Code { Busy, Wrong { version: u64 } } }
    pub use codes::Code;
    #[non_exhaustive] pub enum Open { First }
    pub struct Plain { pub id: u64 }
    pub struct Guarded { pub id: u32, secret: u8 }
    pub trait Visitor { fn visit(&self, code: Code); fn end(&self) {} }
    impl Guarded { pub fn find<K: Copy>(&self, key: K) -> Option<Code> { None } }
    mod unnamed { pub enum Reached { One } }
    pub fn reach() -> unnamed::Reached { unnamed::Reached::One }
    pub const LIMIT: u16 = 1;
";

fn list(source: &str) -> BTreeSet<String> {
    static FILES: AtomicU32 = AtomicU32::new(0);
    let number = FILES.fetch_add(1, Ordering::Relaxed);
    let dir = std::env::temp_dir();
    let name = format!("sierradb-api-{}-{number}.rs", std::process::id());
    std::fs::write(dir.join(&name), source).unwrap();
    let described = rustdoc::describe(&dir, "demo", &name, &["--edition=2024".to_owned()]);
    std::fs::remove_file(dir.join(name)).unwrap();
    listing::list(&[described.unwrap()], 1)
}

/// Applies `edits` to the released source and returns the breaking changes that the check reports.
fn report(edits: &[(&str, &str)]) -> Vec<String> {
    let edited = edits.iter().fold(RELEASED.to_owned(), |source, (old, new)| {
        assert!(source.contains(old), "{old}");
        source.replace(old, new)
    });
    breaking_changes(&list(RELEASED), &list(&edited))
}

#[test]
fn adding_a_variant_to_an_exhaustive_enum_is_a_breaking_change() {
    assert_eq!(
        report(&[("Busy,", "Busy, Late,")]),
        [
            "changed: demo::Code has exactly Busy | Wrong\n     to: demo::Code has exactly Busy | Late | Wrong"
        ]
    );
}

#[test]
fn each_kind_of_breaking_change_is_reported() {
    let changes = [
        ("version: u64", "version: u64, at: u8", "changed: demo::Code::Wrong has exactly"),
        ("{ pub id: u64 }", "{ pub id: u64, pub more: u8 }", "changed: demo::Plain has exactly"),
        ("pub id: u32", "pub id: i32", "changed: demo::Guarded::id field"),
        ("key: K)", "key: &K)", "changed: demo::Guarded::find fn"),
        ("{ One }", "{ One, Two }", "changed: demo::Reached has exactly"),
        ("fn end(&self) {}", "fn end(&self); fn begin(&self);", "demo::Visitor::begin is required"),
        ("#[derive(Clone)]", "", "removed: demo::Code impl Clone"),
        ("secret: u8", "secret: std::rc::Rc<u8>", "removed: demo::Guarded impl Send"),
        ("pub const", "const", "removed: demo::LIMIT constant"),
        ("{ First }", "{ Second }", "removed: demo::Open::First variant"),
    ];
    let report = report(&changes.map(|(old, new, _)| (old, new))).join("\n");
    for expected in changes.map(|it| it.2).into_iter().chain(["demo::Visitor::end is required"]) {
        assert!(report.contains(expected), "{expected} is missing in\n{report}");
    }
}

#[test]
fn additions_moves_and_renamed_parameters_are_not_breaking_changes() {
    let edits = [
        ("codes", "elsewhere"),
        ("unnamed", "moved"),
        ("{ First }", "{ First, Second }"),
        ("secret: u8", "secret: u8, pub more: u8"),
        ("<K: Copy>(&self, key: K)", "<Q: Copy>(&self, query: Q)"),
        ("code: Code);", "it: Code) {} fn begin(&self) {}"),
        ("pub fn reach", "#[doc(hidden)] pub const fn reach"),
        ("= 1;", "= 2; pub trait New { fn must(&self); } pub mod all { pub use crate::Code; }"),
    ];
    assert_eq!(report(&edits), [""; 0]);
}
