//! Computes four bytes that give a message any wanted CRC-32C.
//!
//! The checksum is a remainder of polynomial division. Adding four bytes `d` at a distance of `n` bytes from the end adds
//! `d · x^(8n)` to it, so `d` is the wanted difference times `x^(-8n)`. Bit 31 of a number here is the coefficient of `x^0`.

const POLYNOMIAL: u32 = 0x82f6_3b78;

const ONE: u32 = 1 << 31;

/// The polynomial `x^-1`.
const INVERSE_OF_X: u32 = (ONE ^ POLYNOMIAL) << 1 | 1;

/// Entry `k` is `x^(-8 · 2^k)`.
const INVERSE_POWERS: [u32; 32] = {
    let (mut powers, mut power) = ([0; 32], square(square(square(INVERSE_OF_X))));
    let mut rest = powers.as_mut_slice();
    while let [first, others @ ..] = rest {
        (*first, power) = (power, square(power));
        rest = others;
    }
    powers
};

const fn square(a: u32) -> u32 {
    multiply(a, a)
}

const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= b * (a >> 31);
        (a, b) = (a << 1, (b >> 1) ^ (POLYNOMIAL * (b & 1)));
    }
    product
}

/// Returns the four bytes to write at offset `start` of `message` so that its CRC-32C becomes `wanted`. The four bytes
/// at `start` must currently be zero.
pub(super) fn fix_bytes(message: &[u8], start: usize, wanted: u32) -> [u8; 4] {
    let distance = message.len() - start;
    let factors = INVERSE_POWERS.iter().enumerate().filter(|(k, _)| distance >> k & 1 == 1);
    factors
        .fold(crc32c::crc32c(message) ^ wanted, |fix, (_, factor)| multiply(fix, *factor))
        .to_le_bytes()
}
