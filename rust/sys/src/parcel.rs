//! State that one process passes to its successor: numbers and bytes, with open files beside them.
//!
//! A parcel does not describe itself. Each `pack` function has an `unpack` function that reads the same fields in the same order.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};

/// Most user data in one parcel. Both processes copy it several times, while their borrowers wait.
pub const DATA_BYTES_MAX: usize = 256 << 20;

/// A parcel that is being written. It only borrows its files, which must stay open until it has been sent.
#[derive(Debug, Default)]
pub struct Parcel {
    /// The fields. Numbers are 64 bits, little-endian.
    pub content: Vec<u8>,
    /// The files that the fields name by index.
    pub files: Vec<RawFd>,
    /// How much user data was appended. Above [`DATA_BYTES_MAX`], the parcel is incomplete and must not be sent.
    pub data_bytes: usize,
    indices: HashMap<RawFd, usize>,
}

impl Parcel {
    /// Appends a number.
    pub fn number(&mut self, number: u64) {
        self.content.extend_from_slice(&number.to_le_bytes());
    }

    /// Appends a size or a count.
    pub fn size(&mut self, size: usize) {
        self.number(size as u64);
    }

    /// Appends a flag.
    pub fn flag(&mut self, flag: bool) {
        self.number(flag.into());
    }

    /// Appends bytes with their length.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.size(bytes.len());
        self.content.extend_from_slice(bytes);
    }

    /// Appends user data that is in no file, as [`bytes`](Self::bytes) does.
    pub fn data(&mut self, bytes: &[u8]) {
        self.data_bytes += bytes.len();
        if self.data_bytes <= DATA_BYTES_MAX {
            self.bytes(bytes);
        }
    }

    /// Appends a file. It is sent once, however often it is appended.
    pub fn file(&mut self, file: impl AsFd) {
        let (file, next) = (file.as_fd().as_raw_fd(), self.files.len());
        let index = *self.indices.entry(file).or_insert(next);
        self.files.extend((index == next).then_some(file));
        self.size(index);
    }

    /// Appends a value that may be absent.
    pub fn option<T>(&mut self, value: Option<T>, pack: impl FnOnce(T, &mut Self)) {
        self.flag(value.is_some());
        if let Some(value) = value {
            pack(value, self);
        }
    }

    /// Appends values with their count.
    pub fn list<T>(&mut self, values: impl ExactSizeIterator<Item = T>, mut pack: impl FnMut(T, &mut Self)) {
        self.size(values.len());
        values.for_each(|value| pack(value, self));
    }
}

/// A parcel that is being read. Every method fails with `InvalidData` if the parcel does not have that field.
#[derive(Debug)]
pub struct Unpacking<'a> {
    rest: &'a [u8],
    files: &'a [RawFd],
}

impl<'a> Unpacking<'a> {
    /// Begins to read a parcel that has arrived with these files.
    pub fn new(content: &'a [u8], files: &'a [RawFd]) -> Self {
        Self { rest: content, files }
    }

    /// Reads a number, a size or a count.
    pub fn number<T: TryFrom<u64>>(&mut self) -> io::Result<T> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(malformed)?;
        self.rest = rest;
        u64::from_le_bytes(*bytes).try_into().map_err(|_| malformed())
    }

    /// Reads a flag.
    pub fn flag(&mut self) -> io::Result<bool> {
        Ok(self.number::<u64>()? != 0)
    }

    /// Reads bytes.
    pub fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let len = self.number()?;
        self.rest.split_off(..len).ok_or_else(malformed)
    }

    /// Reads a file, as a new descriptor.
    pub fn file(&mut self) -> io::Result<OwnedFd> {
        crate::files::duplicate(*self.files.get(self.number::<usize>()?).ok_or_else(malformed)?)
    }

    /// Reads a value that may be absent.
    pub fn option<T>(&mut self, unpack: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<Option<T>> {
        self.flag()?.then(|| unpack(self)).transpose()
    }

    /// Reads a list.
    pub fn list<T, C: FromIterator<T>>(&mut self, mut unpack: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<C> {
        (0..self.number::<u64>()?).map(|_| unpack(self)).collect()
    }

    /// Whether all of it was read.
    pub fn is_finished(&self) -> bool {
        self.rest.is_empty()
    }

    /// Checks that every field was read.
    pub fn finish(self) -> io::Result<()> {
        self.rest.is_empty().then_some(()).ok_or_else(malformed)
    }
}

/// Checks that a file has the bytes that will be mapped. Touching a page after its end would raise SIGBUS.
pub(crate) fn check_file_size(file: impl AsFd, len: usize) -> io::Result<()> {
    (rustix::fs::fstat(file)?.st_size.cast_unsigned() >= len as u64).then_some(()).ok_or_else(malformed)
}

/// The error for a parcel whose fields are missing, or contradict each other.
pub fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the state of the previous process is malformed")
}
