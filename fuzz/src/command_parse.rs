//! Fuzzes the round trip between arguments and commands.

use bytes::Bytes;
use sierradb_protocol::{Command, Condition, FilterError, Value, check_tags};

/// The maximum length of an error message. It allows for the fixed text and a few quoted arguments. Each argument is
/// truncated to 128 bytes, but can triple in size when converted to text.
const ERROR_MAX_BYTES: usize = 2048;

/// Parses the lines of the input as the arguments of one request.
///
/// # Panics
///
/// Panics if a command changes in a round trip or exceeds a filter limit, or if an error message is too long.
pub fn command_parse(bytes: &[u8]) {
    let words: Vec<_> = bytes.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
    match Command::from_args(&words) {
        Ok(command) => {
            assert_eq!(check_limits(&command), Ok(()), "the parser enforces every limit");
            let written = command.to_args();
            let reparsed = Command::from_args(&written);
            assert_eq!(reparsed.as_ref(), Ok(&command), "parse ∘ write = identity");
        }
        Err(error) => {
            let reply = Value::collect(|sink| error.write_to(sink));
            let Value::Error { text, .. } = reply else { panic_not_an_error() };
            assert!(text.len() <= ERROR_MAX_BYTES, "{} bytes: {text}", text.len());
        }
    }
}

fn check_limits(command: &Command) -> Result<(), FilterError> {
    match command {
        Command::ERead(read) => read.filter.check(),
        Command::EAll(read) => read.filter.check(),
        Command::EPSub(subscription) => subscription.filter.check(),
        Command::EWrite(write) => {
            Condition::check_all(&write.conditions)?;
            write.events.iter().try_for_each(|event| check_tags(&event.tags))
        }
        _ => Ok(()),
    }
}

#[expect(clippy::panic, reason = "a fuzz target fails by panicking")]
fn panic_not_an_error() -> ! {
    panic!("a refusal is written as an error")
}
