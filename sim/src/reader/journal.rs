//! Finishes the interrupted redaction of a frame in memory, using the journal file `redaction`.

use super::{BucketFiles, read_file, read_varint, to_usize, verified_content};

/// Applies the redaction journal's patches to the body of the frame at `place` (segment and offset). Returns `None` if
/// the journal does not list the frame.
pub(super) fn apply_patches(
    image: &impl BucketFiles,
    place: (u64, u64),
    body: &mut [u8],
) -> Option<()> {
    let file = read_file(image, "redaction")?;
    let rest = &mut verified_content(b"SIERRRD1", &file)?;
    let segment = read_varint(rest)?;
    loop {
        let (is_it, _frame_len) = ((segment, read_varint(rest)?) == place, read_varint(rest)?);
        for _ in 0..read_varint(rest)? {
            let start = to_usize(read_varint(rest)?);
            let len = to_usize(read_varint(rest)?);
            let pattern_len = to_usize(read_varint(rest)?);
            let pattern = rest.split_off(..pattern_len)?;
            if is_it {
                let patched = body.get_mut(start..start + len)?.iter_mut();
                patched.zip(pattern.iter().cycle()).for_each(|(byte, new)| *byte = *new);
            }
        }
        if is_it {
            return Some(());
        }
    }
}
