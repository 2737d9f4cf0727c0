//! CRC-32C arithmetic: combines the checksums of two byte ranges without reading their data.

/// The polynomial of CRC-32C (Castagnoli), bits reversed (RFC 3720 appendix B.4).
const POLYNOMIAL: u32 = 0x82F6_3B78;
/// Number of bits in a length.
const BITS: usize = u64::BITS as usize;

/// Entry k is the effect of `1 << k` zero bytes on the CRC register, as the image of each bit.
static ZEROS: [[u32; 32]; BITS] = zeros();

/// The checksum of data with checksum `left` followed by `right_len` bytes with checksum `right`.
pub fn joined(left: u32, right: u32, right_len: u64) -> u32 {
    let mut sum = left;
    let mut rest = right_len;
    while rest > 0 {
        sum = image(&ZEROS[rest.trailing_zeros() as usize], sum);
        rest &= rest - 1;
    }
    sum ^ right
}

/// The checksum of `len` zero bytes.
pub fn of_zeros(len: u64) -> u32 {
    !joined(u32::MAX, 0, len)
}

const fn zeros() -> [[u32; 32]; BITS] {
    let mut all = [[0; 32]; BITS];
    let mut bit = 0;
    while bit < 32 {
        let mut register = 1 << bit;
        let mut step = 0;
        while step < 8 {
            register = (register >> 1) ^ if register & 1 == 1 { POLYNOMIAL } else { 0 };
            step += 1;
        }
        all[0][bit] = register;
        bit += 1;
    }
    let mut power = 1;
    while power < BITS {
        let mut bit = 0;
        while bit < 32 {
            all[power][bit] = image(&all[power - 1], all[power - 1][bit]);
            bit += 1;
        }
        power += 1;
    }
    all
}

const fn image(map: &[u32; 32], mut register: u32) -> u32 {
    let mut sum = 0;
    while register != 0 {
        sum ^= map[register.trailing_zeros() as usize];
        register &= register - 1;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn crc(bytes: &[u8]) -> u32 {
        let step = |register: u32, byte: &u8| {
            (0..8).fold(register ^ u32::from(*byte), |r, _| {
                (r >> 1) ^ if r & 1 == 1 { POLYNOMIAL } else { 0 }
            })
        };
        !bytes.iter().fold(!0, step)
    }

    #[test]
    fn crc_matches_the_standard_check_value() {
        assert_eq!(crc(b"123456789"), 0xE306_9283);
    }

    #[test]
    fn of_zeros_equals_crc_of_zero_bytes() {
        for len in [0, 1, 2, 255, 4097] {
            assert_eq!(of_zeros(len), crc(&vec![0; len as usize]));
        }
    }

    proptest! {
        #[test]
        fn joined_equals_crc_of_concatenation(bytes in prop::collection::vec(any::<u8>(), 0..3000), cut in any::<prop::sample::Index>()) {
            let (left, right) = bytes.split_at(cut.index(bytes.len() + 1));
            prop_assert_eq!(joined(crc(left), crc(right), right.len() as u64), crc(&bytes));
        }
    }
}
