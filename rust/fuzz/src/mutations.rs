//! Changes valid inputs at random.

const INPUT_BYTES_MAX: usize = 8192;
const BOUNDARIES: [u64; 13] =
    [0, 1, 15, 16, 17, 2048, 2049, 4096, i32::MAX as u64, u32::MAX as u64, 1 << 32, i64::MAX as u64, u64::MAX];

/// SplitMix64, from a seed.
pub struct Random(pub u64);

impl Random {
    /// A number below `end`, or 0 if that is 0.
    pub fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) as usize % end.max(1)
    }

    /// Flips bits, inserts boundary values, truncates, repeats, and splices two inputs.
    pub(crate) fn mutation_of(&mut self, valid: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = valid[self.below(valid.len())].clone();
        for _ in 0..=self.below(4) {
            let at = self.below(bytes.len());
            match self.below(8) {
                0 => bytes.truncate(at),
                1 => bytes.extend_from_within(at..),
                2 => {
                    let other = &valid[self.below(valid.len())];
                    bytes.extend_from_slice(&other[self.below(other.len())..]);
                }
                _ if bytes.is_empty() => {}
                3 => bytes[at] ^= 1 << self.below(8),
                4 => bytes[at] = self.below(256) as u8,
                5 => bytes[at] = self.below(10) as u8,
                _ => {
                    let boundary = BOUNDARIES[self.below(BOUNDARIES.len())].to_le_bytes();
                    let width = (2 << self.below(3)).min(bytes.len() - at);
                    bytes[at..at + width].copy_from_slice(&boundary[..width]);
                }
            }
            bytes.truncate(INPUT_BYTES_MAX);
        }
        bytes
    }
}
