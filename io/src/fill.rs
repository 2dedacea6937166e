//! Fills a buffer with repeated reads, and interprets a read that returns no bytes.
//!
//! By its usual meaning that is the end of the file. But a read that may not wait brings nothing in the middle of a file,
//! too, on Linux 5.9 and 5.10 (manual page of `preadv2`, section BUGS). So only the file's length tells its end.

/// Fills `buf` from `offset` on by calls of `read`, until one of them brings nothing. How many bytes came.
pub(crate) fn fill<E>(
    buf: &mut [u8],
    offset: u64,
    mut read: impl FnMut(&mut [u8], u64) -> Result<usize, E>,
) -> Result<usize, E> {
    let mut done = 0;
    while let Some(rest) = buf.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match read(rest, behind(offset, done))? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}

/// Whether `count` of `wanted` bytes at `offset` are all that a file of `len` bytes has there.
pub(crate) fn is_all((count, wanted): (usize, usize), offset: u64, len: u64) -> bool {
    count >= wanted || behind(offset, count) >= len
}

/// The offset behind `count` bytes at `offset`.
pub(crate) fn behind(offset: u64, count: usize) -> u64 {
    offset.saturating_add(u64::try_from(count).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    #[test]
    fn a_buffer_is_filled_piece_by_piece_until_a_call_brings_nothing() {
        let filled = |pieces: &[usize]| {
            let mut left = pieces.iter();
            let mut buf = [0; 8];
            let count = fill(&mut buf, 100, |rest, at| {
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
    fn nothing_more_is_the_end_only_where_the_file_ends() {
        assert!(is_all((10, 10), 0, 100));
        assert!(!is_all((0, 10), 0, 100));
        assert!(!is_all((9, 10), 90, 100));
        assert!(is_all((10, 20), 90, 100));
        assert!(is_all((0, 20), 300, 100));
    }
}
