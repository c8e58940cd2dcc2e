//! Splits large reads and writes, so that a buffer need not fit into local memory.

use std::ffi::c_int;

use libc::{MSG_DONTWAIT, MSG_MORE, MSG_NOSIGNAL, MSG_WAITALL};

use crate::buffers::{TRANSFER_BYTES_MAX, entries};
use crate::files::{self, Kind};
use crate::frame::Call;
use crate::program_memory::{ProgramMemory, paged_part};
use crate::thread::{Progress, Thread, VECTOR_MAX};

/// The most that a split call pins at a time.
const PIECE_BYTES: u64 = 1 << 20;

/// A call that reads or writes. Its first three arguments are the file, and the address and length of a buffer or an I/O vector.
#[derive(Clone, Copy)]
pub struct Transfer {
    pub reads: bool,
    is_vector: bool,
    form: Form,
}

/// What the further arguments are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Plain,
    /// The fourth is an offset.
    AtOffset,
    /// The same, where -1 means the file's position. The sixth has flags.
    AtOffsetWithFlags,
    /// The fourth has flags.
    Socket,
    /// `getrandom` has no file, so its buffer comes first.
    Random,
}

impl Transfer {
    #[expect(non_upper_case_globals, reason = "the C library's names")]
    pub fn of(call: &Call) -> Option<Self> {
        use libc::*;
        let (reads, is_vector, form) = match call.number {
            SYS_read | SYS_write => (call.number == SYS_read, false, Form::Plain),
            SYS_readv | SYS_writev => (call.number == SYS_readv, true, Form::Plain),
            SYS_pread64 | SYS_pwrite64 => (call.number == SYS_pread64, false, Form::AtOffset),
            SYS_preadv | SYS_pwritev => (call.number == SYS_preadv, true, Form::AtOffset),
            SYS_preadv2 | SYS_pwritev2 => (call.number == SYS_preadv2, true, Form::AtOffsetWithFlags),
            SYS_recvfrom | SYS_sendto => (call.number == SYS_recvfrom, false, Form::Socket),
            SYS_getrandom => (true, false, Form::Random),
            _ => return None,
        };
        Some(Self { reads, is_vector, form })
    }

    /// The index of the argument with the address. The length follows it.
    fn buffer_index(self) -> usize {
        usize::from(self.form != Form::Random)
    }

    /// Decides whether to split the call. `None` if it is small, is not paged, or would mean something else in pieces.
    pub fn plan(self, call: &Call, memory: &ProgramMemory) -> Option<Progress> {
        let [file, _, _, fourth, _, sixth] = call.arguments;
        let [at, len] = [0, 1].map(|index| call.arguments[self.buffer_index() + index]);
        let (mut total, mut is_paged) = (0_i64, false);
        // The kernel refuses a bad vector before it transfers anything.
        let mut add = |[at, len]: [u64; 2]| {
            total = total.checked_add(len.try_into().ok()?)?;
            is_paged |= !paged_part(at, len).is_empty();
            Some(())
        };
        match self.is_vector {
            true if len > VECTOR_MAX as u64 => return None,
            true => entries(memory, at, len).try_for_each(|entry| add(entry.ok()?))?,
            false => add([at, len])?,
        }
        let has_other_flags = match self.form {
            Form::AtOffsetWithFlags => sixth as c_int != 0,
            Form::Socket => fourth as c_int & !(MSG_DONTWAIT | MSG_MORE | MSG_NOSIGNAL | MSG_WAITALL) != 0,
            _ => false,
        };
        if total as u64 <= PIECE_BYTES || !is_paged || has_other_flags {
            return None;
        }
        let kind = files::kind_of(file as c_int);
        let continues = match kind {
            _ if self.form == Form::Random => true,
            Kind::Storage if self.reads || !files::appends(file as c_int) => true,
            Kind::Stream => !self.reads || self.form == Form::Socket && fourth as c_int & MSG_WAITALL != 0,
            _ => return None,
        };
        Some(Progress {
            total: (total as u64).min(TRANSFER_BYTES_MAX),
            done: 0,
            continues,
            consumes_errors: kind == Kind::Stream,
        })
    }

    /// The call for the next piece.
    pub fn piece(self, thread: &Thread, memory: &ProgramMemory) -> Call {
        let (mut call, progress) = (thread.call.get(), thread.progress.get());
        let [at, len, offset, ..] = &mut call.arguments[self.buffer_index()..] else { unreachable!("six arguments") };
        let (mut skipped, mut left) = (progress.done, next_bytes(progress));
        if self.is_vector {
            let mut count = 0;
            for [at, len] in entries(memory, *at, *len).map_while(Result::ok) {
                let (from, taken) = (skipped.min(len), len.saturating_sub(skipped).min(left));
                (skipped, left) = (skipped - from, left - taken);
                thread.vector[count].set([at.wrapping_add(from), taken]);
                count += usize::from(taken > 0);
            }
            (*at, *len) = (thread.vector.as_ptr() as u64, count as u64);
        } else {
            (*at, *len) = (at.wrapping_add(skipped), left);
        }
        if self.form == Form::AtOffset || self.form == Form::AtOffsetWithFlags && *offset != u64::MAX {
            *offset = offset.wrapping_add(progress.done);
        }
        call
    }
}

fn next_bytes(progress: Progress) -> u64 {
    (progress.total - progress.done).min(PIECE_BYTES)
}

/// Counts the result of a piece, or of a call that is not split. Returns that of the whole call, unless another piece follows.
pub fn count(thread: &Thread, result: i64) -> Option<i64> {
    let before = thread.progress.get();
    let Ok(moved) = u64::try_from(result) else {
        // Natively the next call would report it. After a count, that call would take a reset connection for a clean end.
        let is_final =
            before.consumes_errors && ![libc::EINTR, libc::EAGAIN, libc::EFAULT].contains(&(-result as c_int));
        return Some(if before.done > 0 && !is_final { before.done as i64 } else { result });
    };
    let done = before.done + moved;
    thread.progress.set(Progress { done, ..before });
    (!before.continues || moved < next_bytes(before) || done == before.total).then_some(done as i64)
}
