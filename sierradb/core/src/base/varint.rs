//! Unsigned integers of variable length (LEB128).

const MAX_LEN: u32 = 10;

#[inline]
pub(crate) fn put(out: &mut Vec<u8>, mut value: u64) {
    loop {
        let [low, ..] = value.to_le_bytes();
        value >>= 7;
        if value == 0 {
            return out.push(low);
        }
        out.push(low | 0x80);
    }
}

/// Removes a value from the start of `bytes`. Returns `None` if it is truncated or exceeds 64 bits.
pub(crate) fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0_u128;
    for nth in 0..MAX_LEN {
        let byte = *bytes.split_off_first()?;
        value |= u128::from(byte & 0x7f) << (7 * nth);
        if byte < 0x80 {
            return u64::try_from(value).ok();
        }
    }
    None
}
