//! Where a connection receives small answers.

/// The buffer for several small answers in one receive.
pub const INPUT_BYTES: usize = 32 << 10;

/// A buffer for small answers, and which of its bytes were not used yet.
pub struct InputBuffer {
    pub input: Box<[u8]>,
    pub start: usize,
    pub end: usize,
}

impl InputBuffer {
    /// An empty buffer.
    pub fn new() -> Self {
        Self { input: vec![0; INPUT_BYTES].into_boxed_slice(), start: 0, end: 0 }
    }
}
