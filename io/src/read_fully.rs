//! Fills a buffer with repeated reads, and interprets a read that returns no bytes.
//!
//! An empty read usually means the end of the file. On Linux 5.9 and 5.10, however, a non-blocking read can also return
//! 0 in the middle of a file (see BUGS in `man preadv2`). Only the file's length reliably marks its end.

/// Calls `read`, starting at `offset`, until `buf` is full or a call returns 0. Returns the number of bytes read.
pub(crate) fn read_fully<E>(
    buf: &mut [u8],
    offset: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<usize, E>,
) -> Result<usize, E> {
    let mut done = 0;
    while let Some(rest) = buf.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match read(rest, end_offset(offset, done))? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}

/// Returns whether a read of `count` bytes at `offset` is complete: it got all `wanted` bytes, or reached the file
/// length `len`.
pub(crate) fn is_complete_read(count: usize, wanted: usize, offset: u64, len: u64) -> bool {
    count >= wanted || end_offset(offset, count) >= len
}

pub(crate) fn end_offset(offset: u64, count: usize) -> u64 {
    offset.saturating_add(u64::try_from(count).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn fill_reads_until_the_buffer_is_full_or_a_read_returns_zero() {
        let filled = |pieces: &[usize]| {
            let mut left = pieces.iter();
            let mut buf = [0; 8];
            let count = read_fully(&mut buf, 100, |rest, at| {
                let count = rest.len().min(*left.next().unwrap());
                rest[..count].fill(u8::try_from(at).unwrap());
                Ok::<_, Infallible>(count)
            });
            (count.unwrap(), buf)
        };
        assert_eq!(filled(&[3, 3, 3]), (8, [100, 100, 100, 103, 103, 103, 106, 106]));
        assert_eq!(filled(&[3, 0]), (3, [100, 100, 100, 0, 0, 0, 0, 0]));
        assert_eq!(filled(&[0]), (0, [0; 8]));
    }

    #[test]
    fn a_short_read_is_complete_only_at_the_end_of_the_file() {
        assert!(is_complete_read(10, 10, 0, 100));
        assert!(!is_complete_read(0, 10, 0, 100));
        assert!(!is_complete_read(9, 10, 90, 100));
        assert!(is_complete_read(10, 20, 90, 100));
        assert!(is_complete_read(0, 20, 300, 100));
    }
}
