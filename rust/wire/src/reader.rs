//! Reads the little-endian fields of a payload in order, and checks every length.

use crate::WireError;

/// The part of a payload that was not read yet.
pub struct Reader<'a> {
    /// The bytes that follow the fields read so far.
    pub rest: &'a [u8],
    too_short: &'static str,
}

impl<'a> Reader<'a> {
    /// Begins at the first byte. `too_short` is the error of every read that passes the end.
    pub fn new(bytes: &'a [u8], too_short: &'static str) -> Self {
        Self { rest: bytes, too_short }
    }

    /// The next `length` bytes.
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        self.rest.split_off(..length).ok_or(WireError::Payload(self.too_short))
    }

    /// The next bytes, for a field of a fixed size.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        Ok(self.take(N)?.try_into().expect("as many as were asked for"))
    }

    /// The next two bytes as a number.
    pub fn u16(&mut self) -> Result<u16, WireError> {
        self.array().map(u16::from_le_bytes)
    }

    /// The next four bytes as a number.
    pub fn u32(&mut self) -> Result<u32, WireError> {
        self.array().map(u32::from_le_bytes)
    }

    /// The next eight bytes as a number.
    pub fn u64(&mut self) -> Result<u64, WireError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Returns the message that was read, if no bytes are left over.
    pub fn end<T>(&self, message: T) -> Result<T, WireError> {
        if self.rest.is_empty() { Ok(message) } else { Err(WireError::Payload("trailing bytes after a message")) }
    }
}
