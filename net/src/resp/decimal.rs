//! Formats integers as decimal text without a loop.

/// The maximum length of a formatted number: sixteen digits plus CRLF.
pub(super) const LINE_BYTES: usize = 18;

/// Writes `value` and CRLF to the start of `place`, and returns the length. The remaining bytes of `place` are
/// unspecified. Returns `None` if the number has more than sixteen digits.
///
/// Eight digits are computed at once in the bytes of a `u64`, by splitting into groups of four digits, then two, then
/// one. Divisions by 100 and 10 are multiplications by rounded reciprocals, which are exact in these ranges.
#[inline]
pub(super) fn write_line(value: u64, place: &mut [u8; LINE_BYTES]) -> Option<usize> {
    let (high, low) = (value / EIGHT_DIGIT_LIMIT, value % EIGHT_DIGIT_LIMIT);
    let len = if high == 0 {
        let (digits, len) = significant_digits(eight_digits(low));
        *place.first_chunk_mut()? = digits;
        len
    } else if high < EIGHT_DIGIT_LIMIT {
        let (digits, len) = significant_digits(eight_digits(high));
        *place.first_chunk_mut()? = digits;
        *place.get_mut(len..)?.first_chunk_mut()? = to_ascii(eight_digits(low)).to_le_bytes();
        len + 8
    } else {
        return None;
    };
    *place.get_mut(len..)?.first_chunk_mut()? = *b"\r\n";
    Some(len + 2)
}

/// The smallest nine-digit number.
const EIGHT_DIGIT_LIMIT: u64 = 100_000_000;

/// Returns the eight digits of `value`, the most significant in the lowest byte. The arithmetic cannot overflow for
/// `value < 10^8`; wrapping operations only avoid overflow checks, which would cost more than the conversion.
#[inline]
fn eight_digits(value: u64) -> u64 {
    debug_assert!(value < EIGHT_DIGIT_LIMIT, "{value}");
    let (high, low) = (value / 10_000, value % 10_000);
    let fours = high | low << 32;
    let hundreds = (fours.wrapping_mul(10_486) >> 20) & 0x0000_007F_0000_007F;
    let twos = hundreds | fours.wrapping_sub(hundreds.wrapping_mul(100)) << 16;
    let tens = (twos.wrapping_mul(103) >> 10) & 0x000F_000F_000F_000F;
    tens | twos.wrapping_sub(tens.wrapping_mul(10)) << 8
}

/// Returns the digits as ASCII without leading zeros, and their count, which is at least one.
#[inline]
fn significant_digits(eight: u64) -> ([u8; 8], usize) {
    let zero_bits = (eight | 1 << 56).trailing_zeros() & 56;
    let zeros = usize::try_from(zero_bits / 8).unwrap_or(0);
    ((to_ascii(eight) >> zero_bits).to_le_bytes(), 8 - zeros)
}

#[inline]
fn to_ascii(eight: u64) -> u64 {
    eight | 0x3030_3030_3030_3030
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(value: u64) -> Option<String> {
        let mut bytes = [b'x'; LINE_BYTES];
        let len = write_line(value, &mut bytes)?;
        let text = bytes[..len].strip_suffix(b"\r\n").expect("a line has its end");
        Some(String::from_utf8(text.to_vec()).unwrap())
    }

    #[test]
    fn short_numbers_are_formatted_correctly() {
        for value in (0..200_000).chain(9_990_000..10_010_000).chain(99_990_000..100_010_000) {
            assert_eq!(written(value), Some(value.to_string()));
        }
        // Try every four-digit group in several positions, to check that multiplying by a rounded reciprocal gives the
        // same result as dividing.
        for half in 0..10_000 {
            for value in [half * 10_000 + 1, half * 10_000 + half, half * 1_000_010_000 + half] {
                assert_eq!(written(value), Some(value.to_string()));
            }
        }
    }

    #[test]
    fn numbers_around_every_power_of_ten_are_formatted_correctly() {
        for power in 1..20 {
            for value in [10_u64.pow(power) - 1, 10_u64.pow(power), 10_u64.pow(power) + 1] {
                let expected = (value < 10_u64.pow(16)).then(|| value.to_string());
                assert_eq!(written(value), expected);
            }
        }
        assert_eq!(written(u64::MAX), None);
    }

    proptest! {
        #[test]
        fn decimal_formatting_of_random_numbers_matches_std_to_string(value in 0..10_u64.pow(16), shift in 0..53_u32) {
            let value = value >> shift;
            prop_assert_eq!(written(value), Some(value.to_string()));
        }
    }
}
