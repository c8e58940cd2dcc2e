//! The shapes that a system call's memory can have, and how to find the ranges of each.

use crate::frame::Call;
use crate::program_memory::{PAGE, ProgramMemory};
use crate::thread::VECTOR_MAX;

/// The kernel transfers no more in one call.
pub const TRANSFER_BYTES_MAX: u64 = 0x7fff_f000;
const VECTOR_ENTRY_BYTES: u64 = 16;
const MESSAGE_BYTES: u64 = 56;
/// `struct mmsghdr`.
const COUNTED_MESSAGE_BYTES: u64 = 64;
/// `struct fiemap_extent`.
const EXTENT_BYTES: u64 = 56;
/// `struct sockaddr_storage`.
const ADDRESS_BYTES_MAX: u64 = 128;

/// The index of an argument.
type Argument = usize;

/// Memory that the kernel reads or writes. The first field is the argument with its address.
#[derive(Clone, Copy)]
pub enum Buffer {
    /// At most so many bytes.
    Fixed(Argument, u64),
    /// As many bytes as a `size_t` argument says.
    Bytes(Argument, Argument),
    /// As many elements of this size as an `int` argument says.
    Array(Argument, Argument, u64),
    /// As many bits as an `int` argument says, in whole words.
    Bits(Argument, Argument),
    /// One byte for each page of a length.
    PerPage(Argument, Argument),
    /// A System V message: its type, and a text of the given length.
    Typed(Argument, Argument),
    /// A socket address or option, and the `int` to which the other argument points, which has its length.
    Measured(Argument, Argument),
    /// A string.
    Text(Argument),
    /// Pointers to strings, up to a null pointer.
    Texts(Argument),
    /// An I/O vector with its buffers, and the argument with its length.
    Vector(Argument, Argument),
    /// A `struct msghdr` with all that it points to.
    Message(Argument),
    /// An array of `struct mmsghdr`, and the argument with its length.
    Messages(Argument, Argument),
    /// A pointer to so many bytes.
    Pointer(Argument, u64),
    /// A `struct ifreq` that points to at most so many bytes.
    Interface(Argument, u64),
    /// A `struct fiemap`, and the extents for which it has space.
    Extents(Argument),
    /// A count of so many bits, and 8 bytes later a pointer to elements of this size.
    Counted(Argument, u32, u64),
}

/// Finds the ranges of a call's buffers.
pub struct Walk<'a> {
    pub memory: &'a ProgramMemory,
    /// Whether the string at this address is worth measuring.
    pub wants_text: &'a dyn Fn(u64) -> bool,
    /// Gets the address and length of each range.
    pub visit: &'a dyn Fn(u64, u64),
}

/// An `int` argument that counts something. The kernel refuses a negative one.
fn count_of(argument: u64) -> u64 {
    (argument as i32).max(0) as u64
}

impl Walk<'_> {
    pub fn buffer(&self, call: &Call, buffer: Buffer) {
        let argument = |index: Argument| call.arguments[index];
        match buffer {
            Buffer::Fixed(at, len) => self.range(argument(at), len),
            Buffer::Bytes(at, len) => self.range(argument(at), argument(len)),
            Buffer::Array(at, count, each) => self.range(argument(at), count_of(argument(count)) * each),
            Buffer::Bits(at, count) => self.range(argument(at), count_of(argument(count)).div_ceil(64) * 8),
            Buffer::PerPage(at, len) => self.range(argument(at), argument(len).div_ceil(PAGE)),
            Buffer::Typed(at, len) => self.range(argument(at), argument(len).saturating_add(8)),
            Buffer::Measured(at, len) => {
                if let Some(len) = self.follow::<u32>(argument(len)) {
                    self.range(argument(at), count_of(len.into()));
                }
            }
            Buffer::Text(at) => self.text(argument(at)),
            Buffer::Texts(at) => self.texts(argument(at)),
            Buffer::Vector(at, count) => self.vector(argument(at), count_of(argument(count))),
            Buffer::Message(at) => self.message(argument(at)),
            Buffer::Messages(at, count) => {
                let count = u64::from(argument(count) as u32).min(VECTOR_MAX as u64);
                self.range(argument(at), count * COUNTED_MESSAGE_BYTES);
                (0..count).for_each(|index| self.message(argument(at).wrapping_add(index * COUNTED_MESSAGE_BYTES)));
            }
            Buffer::Pointer(at, len) => self.follow(argument(at)).into_iter().for_each(|at| self.range(at, len)),
            Buffer::Interface(at, len) => {
                if let Some([_, _, data, ..]) = self.follow::<[u64; 5]>(argument(at)) {
                    self.range(data, len);
                }
            }
            Buffer::Extents(at) => {
                if let Some(header @ [.., count, _]) = self.follow::<[u32; 8]>(argument(at)) {
                    self.range(argument(at), size_of_val(&header) as u64 + u64::from(count) * EXTENT_BYTES);
                }
            }
            Buffer::Counted(at, bits, each) => {
                if let Some([count, at]) = self.follow::<[u64; 2]>(argument(at)) {
                    self.range(at, count_of(count & (u64::MAX >> (64 - bits))) * each);
                }
            }
        }
    }

    fn range(&self, at: u64, len: u64) {
        if at != 0 && len != 0 {
            (self.visit)(at, len);
        }
    }

    /// Visits a value that leads to more, and reads it.
    fn follow<T: Copy>(&self, at: u64) -> Option<T> {
        self.range(at, size_of::<T>() as u64);
        (at != 0).then(|| self.memory.read(at).ok()).flatten()
    }

    fn text(&self, at: u64) {
        if at != 0 && (self.wants_text)(at) {
            self.range(at, self.memory.string_bytes(at));
        }
    }

    fn texts(&self, at: u64) {
        let pointers = (0..).map(|index| self.memory.read::<u64>(at.wrapping_add(index * 8)));
        let count = pointers.take_while(|text| text.is_ok_and(|text| text != 0)).flatten().map(|text| self.text(text));
        self.range(at, if at == 0 { 0 } else { (count.count() as u64 + 1) * 8 });
    }

    fn vector(&self, at: u64, count: u64) {
        if count <= VECTOR_MAX as u64 {
            self.range(at, count * VECTOR_ENTRY_BYTES);
            entries(self.memory, at, count).map_while(Result::ok).for_each(|[at, len]| self.range(at, len));
        }
    }

    fn message(&self, at: u64) {
        const { assert!(size_of::<libc::msghdr>() as u64 == MESSAGE_BYTES) };
        if let Some([name, name_len, vector, count, control, control_len, _]) = self.follow::<[u64; 7]>(at) {
            self.range(name, count_of(name_len).min(ADDRESS_BYTES_MAX));
            self.range(control, control_len);
            self.vector(vector, count);
        }
    }
}

/// The address and length in each entry of an I/O vector.
pub fn entries(memory: &ProgramMemory, at: u64, count: u64) -> impl Iterator<Item = Result<[u64; 2], i64>> {
    (0..count).map(move |index| memory.read(at.wrapping_add(index * VECTOR_ENTRY_BYTES)))
}
