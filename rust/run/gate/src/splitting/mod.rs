//! Splits reads and writes whose buffers are too large to be resident, so that the program sees what one call would have done.
//!
//! | A transfer on | Is made | By |
//! |---|---|---|
//! | a pipe, a stream socket or a device | in the stub, piece by piece, so that a signal can interrupt it | [`streams`] |
//! | a regular file, if it reads | in the handler, so that none can, while [`file_queue`] holds other threads back | [`regular_files`] |
//! | a regular file, if it writes | as one call, from a copy of the buffer on disk | [`from_copy`] |
//!
//! Decision 36 has the reasons.

pub mod file_queue;
mod from_copy;
mod regular_files;
pub mod streams;
mod transfer;

pub use transfer::{Form, PIECE_BYTES, Transfer};

use crate::files::{self, Kind};
use crate::hooks;
use crate::program_memory::ProgramMemory;
use crate::thread::{Progress, Thread};

/// A thread may wait with a buffer of this size resident, however many threads there are.
const WAITING_BYTES_MAX: u64 = 16 << 10;

/// What becomes of the program's call.
pub enum Course {
    /// The stub makes it as it is.
    Whole,
    /// The stub makes it in pieces.
    Pieces(Progress),
    /// It was made, with this result.
    Done(i64),
}

/// What one thread may pin.
fn share_bytes() -> u64 {
    (hooks::get().pinnable_bytes)() / Thread::running().count().max(1) as u64
}

/// Plans the thread's call again, once the first byte has arrived for which it [has waited](Progress::is_waiting).
pub fn resume(thread: &Thread, memory: &ProgramMemory) -> Progress {
    let (Progress { total, file, .. }, transfer) = (thread.progress.get(), Transfer::of(&thread.call.get(), memory));
    transfer.and_then(|transfer| streams::plan(&transfer, file, total, share_bytes(), memory)).unwrap_or_default()
}

/// Whether a transfer of `total` bytes is made whole on any kind of file.
pub fn is_small(transfer: &Transfer, total: u64) -> bool {
    total <= PIECE_BYTES && (!transfer.reads || total <= WAITING_BYTES_MAX || total <= share_bytes())
}

/// Begins the thread's call.
pub fn begin(thread: &Thread, memory: &ProgramMemory) -> Course {
    let Some(transfer) = Transfer::of(&thread.call.get(), memory) else { return Course::Whole };
    let Some(total) = transfer.paged_bytes(memory).filter(|it| !is_small(&transfer, *it)) else { return Course::Whole };
    let share = share_bytes();
    let fits = total <= share;
    let file = files::describe(transfer.file);
    if total <= PIECE_BYTES && !matches!(file.kind, Kind::Pipe | Kind::Socket) {
        return Course::Whole;
    }
    if !fits && streams::would_wait(&transfer, file) {
        return Course::Pieces(Progress { total, file, is_waiting: true, ..Progress::default() });
    }
    let in_pieces = |share| streams::plan(&transfer, file, total, share, memory).map_or(Course::Whole, Course::Pieces);
    // Pieces spare a read the part of its buffer that lies beyond the end of the file.
    let is_all_used =
        || !transfer.reads || regular_files::bytes_left(&transfer).is_some_and(|left| total <= left + PIECE_BYTES);
    match file.kind {
        // The files of /proc have no length, and a read of one may wait for ever.
        Kind::Regular if transfer.reads && files::length(transfer.file) == 0 => in_pieces(0),
        Kind::Regular if fits && is_all_used() => Course::Whole,
        Kind::Regular => {
            regular_files::perform(thread, memory, &transfer, file, total).map_or(Course::Whole, Course::Done)
        }
        _ => in_pieces(share),
    }
}
