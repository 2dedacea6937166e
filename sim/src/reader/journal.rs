//! Finishes the interrupted redaction of a frame in memory, using the journal file `redaction`.

use super::{Image, size, unwrap_file, varint, whole_file};

/// Applies the redaction journal's patches to the body of the frame at `place` (segment and offset). Returns `None` if
/// the journal does not list the frame.
pub(super) fn complete(image: &impl Image, place: (u64, u64), body: &mut [u8]) -> Option<()> {
    let file = whole_file(image, "redaction")?;
    let rest = &mut unwrap_file(b"SIERRRD1", &file)?;
    let segment = varint(rest)?;
    loop {
        let (is_it, _frame_len) = ((segment, varint(rest)?) == place, varint(rest)?);
        for _ in 0..varint(rest)? {
            let (start, len, pattern_len) =
                (size(varint(rest)?), size(varint(rest)?), size(varint(rest)?));
            let pattern = rest.split_off(..pattern_len)?;
            if is_it {
                body.get_mut(start..start + len)?
                    .iter_mut()
                    .zip(pattern.iter().cycle())
                    .for_each(|(byte, new)| *byte = *new);
            }
        }
        if is_it {
            return Some(());
        }
    }
}
