//! Prepares a request for retries: assigns missing event ids, and determines how long a read may block.

use std::time::Duration;

use sierradb_protocol::Command;
use sierradb_protocol::id::default_partition_key;

use crate::ambient::event_id;

/// The same command; events to be appended have ids, so that the server knows them again.
pub(crate) fn with_event_ids(mut command: Command) -> Command {
    match &mut command {
        Command::EAppend(append) => {
            let stream = &append.event.stream_id;
            let key = append.partition_key;
            let key = key.unwrap_or_else(|| default_partition_key(stream.as_bytes()));
            append.event.event_id.get_or_insert_with(|| event_id(key));
        }
        Command::EMAppend(append) => {
            for event in &mut append.events {
                event.event_id.get_or_insert_with(|| event_id(append.partition_key));
            }
        }
        _ => {}
    }
    command
}

/// How long the server may hold the reply back on purpose.
pub(crate) fn blocks_for(command: &Command) -> Option<Duration> {
    match command {
        Command::ERead(read) => match read.block_ms? {
            0 => Some(Duration::MAX),
            wait => Some(Duration::from_millis(wait)),
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use sierradb_protocol::id::uuid_to_partition_hash;

    use super::*;

    fn parsed(line: &str) -> Command {
        let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
        Command::from_args(&words).expect(line)
    }

    #[test]
    fn events_without_an_id_get_one_of_their_partition() {
        let Command::EAppend(append) = with_event_ids(parsed("EAPPEND user-123 E")) else {
            panic!("an append")
        };
        let id = append.event.event_id.expect("it has one");
        assert_eq!(uuid_to_partition_hash(id), 61013);
        let key = "550e8400-e29b-41d4-a716-446655440000";
        let line = format!("EMAPPEND {key} a E EVENT_ID {key} b E");
        let Command::EMAppend(append) = with_event_ids(parsed(&line)) else { panic!("an append") };
        let ids: Vec<_> =
            append.events.iter().map(|event| event.event_id.expect("an id")).collect();
        assert_eq!(ids.first().map(ToString::to_string).as_deref(), Some(key));
        assert_ne!(ids.first(), ids.last());
    }

    #[test]
    fn only_reads_that_block_wait_long() {
        assert_eq!(blocks_for(&parsed("EREAD STREAMS s")), None);
        let wait = blocks_for(&parsed("EREAD STREAMS s BLOCK 50"));
        assert_eq!(wait, Some(Duration::from_millis(50)));
        assert_eq!(blocks_for(&parsed("EREAD STREAMS s BLOCK 0")), Some(Duration::MAX));
    }
}
