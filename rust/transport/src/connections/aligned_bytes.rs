//! A growing buffer that begins at a cache line, for bytes that the kernel copies.
//!
//! A large `Vec` begins 16 bytes into a page, and the kernel's socket buffers begin at a page. On AMD's Zen 3, the
//! `rep movsb` between them is up to 30 times slower when the two offsets differ by 1 to 31 bytes.
//!
//! A job has dozens of connections, and uses few at a time. So they share their large buffers, which then also stay in the cache.

use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

const LINE_BYTES: usize = 64;
/// A connection keeps a buffer up to this size.
const KEPT_BYTES_MAX: usize = 64 << 10;
const SPARES_MAX: usize = 8;

/// Nothing waits for this lock, so a signal handler or a forked child may find it held.
static SPARES: Mutex<Vec<AlignedBytes>> = Mutex::new(Vec::new());

/// Bytes whose first one is aligned to a cache line.
#[derive(Default)]
pub(crate) struct AlignedBytes {
    padded: Vec<u8>,
    padding: usize,
}

impl AlignedBytes {
    pub fn zeroed(len: usize) -> Self {
        let mut bytes = Self::default();
        bytes.grow_to(len);
        bytes
    }

    /// Lets other connections use a large buffer whose content is no longer needed. This one may be empty afterwards.
    pub fn release(&mut self) {
        if self.len() > KEPT_BYTES_MAX
            && let Ok(mut spares) = SPARES.try_lock()
            && spares.len() < SPARES_MAX
        {
            spares.push(std::mem::take(self));
        }
    }

    /// As [`grow_to`](Self::grow_to), but it may become longer, and what is appended has any content.
    pub fn acquire(&mut self, len: usize) {
        if (self.is_empty() || self.len() <= KEPT_BYTES_MAX && len > KEPT_BYTES_MAX)
            && let Some(mut spare) = SPARES.try_lock().ok().and_then(|mut spares| spares.pop())
        {
            spare[..self.len()].copy_from_slice(self);
            *self = spare;
        }
        self.grow_to(len);
    }

    /// Appends zeros until there are `len` bytes.
    pub fn grow_to(&mut self, len: usize) {
        let old = self.padding..self.padded.len();
        if len <= old.len() {
            return;
        }
        self.padded.reserve(LINE_BYTES + len - old.end);
        self.padding = self.padded.as_ptr().addr().wrapping_neg() % LINE_BYTES;
        self.padded.resize(LINE_BYTES + len, 0);
        if self.padding != old.start {
            self.padded.copy_within(old.clone(), self.padding);
            self.padded[self.padding + old.len()..].fill(0);
        }
        self.padded.truncate(self.padding + len);
    }
}

impl Deref for AlignedBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.padded[self.padding..]
    }
}

impl DerefMut for AlignedBytes {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.padded[self.padding..]
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn connections_that_take_turns_keep_their_content_and_few_buffers() {
        let mut connections: Vec<_> = (0..100).map(|_| AlignedBytes::zeroed(100)).collect();
        for (number, bytes) in (0..).zip(&mut connections) {
            bytes.fill(number);
            bytes.acquire(4 * KEPT_BYTES_MAX);
            assert!(bytes.len() >= 4 * KEPT_BYTES_MAX && bytes[..100] == [number; 100]);
            bytes.release();
        }
        // Other tests share the spares.
        assert!(connections.iter().filter(|bytes| !bytes.is_empty()).count() < 50);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn growing_keeps_content_and_alignment(lengths in prop::collection::vec(1..300_000_usize, 1..8)) {
            let (mut bytes, mut expected) = (AlignedBytes::default(), Vec::new());
            for len in lengths {
                bytes.grow_to(len);
                expected.resize(len.max(expected.len()), 0);
                prop_assert!(*bytes == *expected);
                prop_assert!(bytes.as_ptr().addr().is_multiple_of(LINE_BYTES));
                expected = (len..len + expected.len()).map(|index| index as u8).collect();
                bytes.copy_from_slice(&expected);
            }
        }
    }
}
