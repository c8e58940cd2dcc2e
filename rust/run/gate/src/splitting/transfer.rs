//! One form for all calls that read or write, and the pieces of their buffers.

use std::ffi::c_int;

use crate::assembly::system_call;
use crate::buffers::{TRANSFER_BYTES_MAX, entries};
use crate::frame::Call;
use crate::hooks;
use crate::program_memory::{ProgramMemory, paged_part};
use crate::thread::{Thread, VECTOR_MAX};

/// What a split call pins at a time.
pub const PIECE_BYTES: u64 = 1 << 20;
/// The offset with which `preadv2` and `pwritev2` use the file's position.
const AT_POSITION: u64 = u64::MAX;

/// A call that reads or writes.
#[derive(Clone, Copy)]
pub struct Transfer {
    /// -1 for `getrandom`.
    pub file: c_int,
    pub reads: bool,
    pub form: Form,
    /// `MSG_*` for a socket, `GRND_*` for `getrandom`, and `RWF_*` otherwise.
    pub flags: c_int,
    data: Data,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    AtPosition,
    AtOffset(u64),
    /// With the fields of a `struct msghdr`. For `sendto` and `recvfrom`, all are 0.
    Socket([u64; 7]),
    Random,
}

/// An address, and the number of bytes or entries there.
#[derive(Clone, Copy)]
enum Data {
    Buffer(u64, u64),
    Vector(u64, u64),
}

impl Transfer {
    /// `None` for other calls, and for some that the kernel refuses.
    #[expect(non_upper_case_globals, reason = "the C library's names")]
    pub fn of(call: &Call, memory: &ProgramMemory) -> Option<Self> {
        use libc::*;
        let [first, second, third, fourth, _, sixth] = call.arguments;
        let (buffer, vector) = (Data::Buffer(second, third), Data::Vector(second, third));
        let at_offset = || (fourth.cast_signed() >= 0).then_some(Form::AtOffset(fourth));
        let (data, form, flags) = match call.number {
            SYS_read | SYS_write => (buffer, Form::AtPosition, 0),
            SYS_readv | SYS_writev => (vector, Form::AtPosition, 0),
            SYS_pread64 | SYS_pwrite64 => (buffer, at_offset()?, 0),
            SYS_preadv | SYS_pwritev => (vector, at_offset()?, 0),
            SYS_preadv2 | SYS_pwritev2 if fourth == AT_POSITION => (vector, Form::AtPosition, sixth),
            SYS_preadv2 | SYS_pwritev2 => (vector, at_offset()?, sixth),
            SYS_recvfrom | SYS_sendto => (buffer, Form::Socket([0; 7]), fourth),
            SYS_recvmsg | SYS_sendmsg => {
                let header @ [_, _, at, count, ..] = memory.read::<[u64; 7]>(second).ok()?;
                (Data::Vector(at, count), Form::Socket(header), third)
            }
            SYS_getrandom => (Data::Buffer(first, second), Form::Random, third),
            _ => return None,
        };
        let writes = matches!(
            call.number,
            SYS_write | SYS_writev | SYS_pwrite64 | SYS_pwritev | SYS_pwritev2 | SYS_sendto | SYS_sendmsg
        );
        let file = if form == Form::Random { -1 } else { first as c_int };
        Some(Self { file, reads: !writes, form, flags: flags as c_int, data })
    }

    /// The same buffers, for a plain write to another file.
    pub fn redirected(&self, file: c_int) -> Self {
        Self { file, form: Form::AtPosition, flags: 0, ..*self }
    }

    /// The address and length of each buffer.
    fn buffers(&self, memory: &ProgramMemory) -> impl Iterator<Item = Result<[u64; 2], i64>> {
        let (single, at, count) = match self.data {
            Data::Buffer(at, len) => (Some(Ok([at, len])), 0, 0),
            Data::Vector(at, count) => (None, at, count.min(VECTOR_MAX as u64)),
        };
        single.into_iter().chain(entries(memory, at, count))
    }

    /// The most that the kernel would transfer. `None` if none of it is paged, or if the kernel refuses the call as a whole.
    pub fn paged_bytes(&self, memory: &ProgramMemory) -> Option<u64> {
        let (mut total, mut is_paged) = (0_i64, false);
        for buffer in self.buffers(memory) {
            let [at, len] = buffer.ok()?;
            total = total.checked_add(len.try_into().ok()?)?;
            is_paged |= !paged_part(at, len).is_empty();
        }
        let is_refused = matches!(self.data, Data::Vector(_, count) if count > VECTOR_MAX as u64)
            || matches!(self.form, Form::AtOffset(offset) if total.checked_add_unsigned(offset).is_none());
        (is_paged && !is_refused).then_some(total.cast_unsigned().min(TRANSFER_BYTES_MAX))
    }

    /// Puts `len` bytes after the first `done` into the thread's I/O vector. Returns its address and its number of entries.
    pub fn select(&self, thread: &Thread, memory: &ProgramMemory, done: u64, len: u64) -> [u64; 2] {
        let (mut skipped, mut left, mut count) = (done, len, 0);
        for [at, len] in self.buffers(memory).map_while(Result::ok) {
            let (from, taken) = (skipped.min(len), len.saturating_sub(skipped).min(left));
            (skipped, left) = (skipped - from, left - taken);
            thread.vector[count].set([at.wrapping_add(from), taken]);
            count += usize::from(taken > 0);
        }
        [thread.vector.as_ptr() as u64, count as u64]
    }

    /// The `preadv2` or `pwritev2` that transfers an I/O vector after the first `done` bytes.
    pub fn vectored(&self, [at, count]: [u64; 2], done: u64) -> Call {
        let offset = if let Form::AtOffset(offset) = self.form { offset + done } else { AT_POSITION };
        let number = if self.reads { libc::SYS_preadv2 } else { libc::SYS_pwritev2 };
        Call { number, arguments: [self.file as u64, at, count, offset, 0, self.flags as u64] }
    }

    /// Transfers `len` bytes after the first `done` without leaving the handler, and returns the kernel's result.
    pub fn perform_piece(&self, thread: &Thread, memory: &ProgramMemory, done: u64, len: u64) -> i64 {
        let vector @ [_, count] = self.select(thread, memory, done, len);
        for [at, len] in thread.vector[..count as usize].iter().map(std::cell::Cell::get) {
            memory.pin(&thread.stub.pins, at, len, self.reads);
        }
        let call = self.vectored(vector, done);
        hooks::get().before_call.inspect(|hook| hook(call.number));
        // SAFETY: it is a part of the program's call.
        let result = unsafe { system_call(call.number, call.arguments) };
        thread.stub.pins.release();
        result
    }
}
