//! A dump with `--after` is imported only after the dumps that it continues.

use super::refusals::assert_refused;
use super::{import, last_position, try_dump};
use crate::wire::harness::{TestServer, connected};

const CAUSE: &str = "continues an earlier one";

#[test]
fn a_missing_continued_dump_is_noticed() {
    for flags in [&[][..], &["--name", "E"]] {
        let ((old, mut client), new) = (connected(), TestServer::start());
        let mut after = "0".repeat(36);
        let [first, second, third] = ["a", "b", "c"].map(|stream| {
            client.store(&format!("EAPPEND {stream} E"));
            // The dump ends with a notice, which no import stores, or before events that its filter leaves out.
            client.store(&format!("EAPPEND erased-{stream} Other PAYLOAD secret"));
            client.call(&format!("EERASE STREAM erased-{stream}"));
            let dumped = try_dump(&old, &[flags, &["--after", &after]].concat()).exits(0);
            after = last_position(&dumped).to_owned();
            dumped.stdout
        });
        assert_refused(&new, &format!("{first}{third}{second}"), &[], CAUSE);
        import(&new, &format!("{first}{second}{third}"), &["--dry-run"]).exits(0);
        import(&new, &first, &[]).exits(0);
        import(&new, &third, &[]).exits(3).reports(CAUSE).reports("Nothing was imported");
        import(&new, &third, &["--partial", "--dry-run"]).exits(0);
        import(&new, &second, &[]).exits(0);
        // The copy has its own retention.
        for stream in ["b", "erased-b"] {
            new.resp3().call(&format!("ETRIM {stream} BEFORE 1"));
        }
        import(&new, &third, &[]).exits(0);
    }
}
