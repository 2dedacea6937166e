//! Closes and erases a tenant in a cluster.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::kill::fleet::grown;
use crate::kill::ordered::call;
use crate::process::until;

#[test]
#[ignore = "slow: .ci/run includes it"]
fn no_write_follows_the_closing_through_any_node_or_leader() {
    let mut units = grown(&[]);
    call(&units[0], "EAPPEND @acme/s E PAYLOAD private");
    let (append, stored) = ("EAPPEND @acme/s E PAYLOAD private", &AtomicU64::new(0));
    let count = std::thread::scope(|scope| {
        for unit in &units {
            scope.spawn(move || {
                while unit.ask(&[], append).is_none_or(|it| it.is_ok() || it.is_transient()) {
                    stored.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        until(|| stored.load(Ordering::Relaxed) > 30);
        call(&units[1], "ETENANT CLOSE acme");
        call(&units[2], "ETENANT INFO acme").number("events")
    });
    for down in 0..3 {
        units[down].kill();
        let unit = &units[(down + 1) % 3];
        until(|| unit.ask(&[], append).is_some_and(|it| format!("{it:?}").contains("is closed")));
        assert_eq!(call(unit, "ETENANT ERASE acme").number("erased"), count);
        units[down].start();
    }
    until(|| call(&units[0], "ETENANT ERASE acme").number("pending") == 0);
    assert_eq!(call(&units[1], "ETENANT INFO acme").number("bytes"), 0);
}
