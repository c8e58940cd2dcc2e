//! Splits reads and writes whose buffers are too large to be resident, so that the program sees what one call would have done.
//!
//! | A transfer on | Is made | By |
//! |---|---|---|
//! | a pipe, a stream socket or a device | in the stub, piece by piece, so that a signal can interrupt it | [`streams`] |
//! | a regular file | in the handler, so that none can, while [`file_queue`] holds other threads back | [`regular_files`] |
//! | a file in append mode | as one call, from a copy of the buffer on disk | [`from_copy`] |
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

/// What becomes of the program's call.
pub enum Course {
    /// The stub makes it as it is.
    Whole,
    /// The stub makes it in pieces.
    Pieces(Progress),
    /// It was made, with this result.
    Done(i64),
}

/// Begins the thread's call.
pub fn begin(thread: &Thread, memory: &ProgramMemory) -> Course {
    let Some(transfer) = Transfer::of(&thread.call.get(), memory) else { return Course::Whole };
    let Some(total) = transfer.paged_bytes(memory).filter(|total| *total > PIECE_BYTES) else { return Course::Whole };
    let fits = total <= (hooks::get().pinnable_bytes)() / Thread::running_ids().count().max(1) as u64;
    let file = files::describe(transfer.file);
    let in_pieces = |fits| streams::plan(&transfer, file, total, fits, memory).map_or(Course::Whole, Course::Pieces);
    // Pieces spare a read the part of its buffer that lies beyond the end of the file.
    let is_all_used =
        || !transfer.reads || regular_files::bytes_left(&transfer).is_some_and(|left| total <= left + PIECE_BYTES);
    match file.kind {
        // The files of /proc have no length, and a read of one may wait for ever.
        Kind::Regular if transfer.reads && files::length(transfer.file) == 0 => in_pieces(false),
        Kind::Regular if fits && is_all_used() => Course::Whole,
        Kind::Regular => {
            regular_files::perform(thread, memory, &transfer, file, total).map_or(Course::Whole, Course::Done)
        }
        _ => in_pieces(fits),
    }
}
