//! A dump with trims is a consistent copy although events are trimmed while it runs.

use super::exact::run_intercepted;
use super::refusals::assert_refused;
use super::{import, payloads, try_dump};
use crate::resp::get;
use crate::wire::harness::{TestServer, connected};

#[test]
fn a_dump_reads_on_if_events_are_trimmed_before_it_reaches_them() {
    // The first page ends inside a transaction. The trim ends in it, after it, or beyond the dump's first end.
    let all = [504, 560, 603];
    for (flags, trims) in
        [("", &all[..]), (" --unordered", &all[1..]), (" --stream s --trimmed", &all[2..])]
    {
        for before in trims {
            let (old, mut client) = connected();
            let transaction = format!("EWRITE *{}", " EVENT s E PAYLOAD 1".repeat(10));
            client.store_many(60, &transaction);
            client.call("ETRIM s BEFORE 3");
            let mut reads = 0;
            let dumped = run_intercepted(&old, &format!("dump{flags}"), |words| {
                reads += u32::from(matches!(&*words[0], "EPSCAN" | "ESCAN" | "EALL" | "EREAD"));
                if reads == 2 {
                    reads += 1;
                    client.store(&transaction);
                    client.call(&format!("ETRIM s BEFORE {before}"));
                }
            });
            let (dumped, new) = (dumped.exits(0).stdout, TestServer::start());
            let trim = dumped.lines().find(|it| it.contains("trimmed_from")).unwrap();
            assert_refused(&new, trim, &["--partial"], "import the whole dump");
            import(&new, &dumped, &[]).exits(0);
            import(&new, &dumped, &[]).exits(0).reports("stored: 0 new");
            let state = |server: &TestServer| {
                let info = server.resp3().call("ESINFO s");
                let fields = ["first_version", "stream_version", "last_event_id"];
                (fields.map(|it| get(&info, it)), payloads(&mut server.resp3(), "s").len())
            };
            assert_eq!(state(&new), state(&old), "{flags}, {before}");
        }
    }
}

#[test]
fn the_advice_for_a_user_who_may_not_dump_everything_works() {
    let (server, mut client) = connected();
    client.store("EWRITE * EVENT a E EVENT a E");
    client.store("EAPPEND b E");
    client.call("ETRIM a BEFORE 1");
    client.ok("ACL SETUSER some on nopass %R~a* +@read +@connection");
    client.ok("ACL SETUSER scanner on nopass %R~* +epscan +epseq +hello +info");
    for (user, advice, flags) in [
        ("some", "--prefix", ["--prefix", "a"]),
        ("scanner", "--no-trims, and also --unordered", ["--no-trims", "--unordered"]),
    ] {
        try_dump(&server, &["--user", user]).exits(3).reports(advice);
        let dumped = try_dump(&server, &[&["--user", user][..], &flags].concat()).exits(0);
        assert_eq!(dumped.stdout.lines().count(), 2);
    }
}
