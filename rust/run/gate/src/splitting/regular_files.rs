//! Splits a read of a regular file, and makes a write from a copy. Signals stay pending until it is over, as they do in the kernel.

use std::ffi::c_int;

use libc::{RWF_APPEND, RWF_DSYNC, RWF_HIPRI, RWF_NOWAIT, RWF_SYNC};

use super::file_queue::{self, Access};
use super::from_copy;
use super::transfer::{Form, PIECE_BYTES, Transfer};
use crate::assembly::system_call;
use crate::files::{self, File};
use crate::program_memory::ProgramMemory;
use crate::thread::Thread;

const SECTOR_BYTES: u64 = 512;
const KNOWN_FLAGS: c_int = RWF_APPEND | RWF_DSYNC | RWF_HIPRI | RWF_NOWAIT | RWF_SYNC;

/// Transfers up to `total` bytes, and returns the call's result. `None` if the call must be made whole.
pub fn perform(thread: &Thread, memory: &ProgramMemory, transfer: &Transfer, file: File, total: u64) -> Option<i64> {
    let flags = files::status_flags(transfer.file);
    let is_direct = flags & libc::O_DIRECT != 0;
    // What such a call does depends on the file system, and on the extents of the whole range.
    let is_misaligned = is_direct && !total.is_multiple_of(SECTOR_BYTES);
    if is_misaligned || matches!(transfer.form, Form::Socket(_)) || transfer.flags & !KNOWN_FLAGS != 0 {
        return None;
    }
    let _turn = file_queue::enter_split(thread, Access::to(file, transfer));
    if !transfer.reads {
        return from_copy::perform(thread, memory, transfer, total);
    }
    let Some((offset, len)) = reserve(transfer, total, is_direct) else {
        return Some(perform_pieces(thread, memory, transfer, total));
    };
    let mut reserved = *transfer;
    reserved.form = Form::AtOffset(offset);
    let result = perform_pieces(thread, memory, &reserved, len);
    advance(transfer.file, result.max(0) - len.cast_signed());
    Some(result)
}

/// Advances the file's position past the whole read in one step, because other readers may share it. Returns the offset and
/// length of that range. `None` if the call does not use the position, needs only one piece, or cannot seek.
fn reserve(transfer: &Transfer, total: u64, is_direct: bool) -> Option<(u64, u64)> {
    if transfer.form != Form::AtPosition {
        return None;
    }
    let left = bytes_left(transfer)?;
    if left < PIECE_BYTES {
        return None;
    }
    // The length of a direct read must stay aligned.
    let len = if is_direct { total } else { total.min(left) };
    Some((advance(transfer.file, len.cast_signed())?.checked_sub(len)?, len))
}

/// How much lies before the end of the file. `None` if the file has no position.
pub fn bytes_left(transfer: &Transfer) -> Option<u64> {
    let offset = if let Form::AtOffset(offset) = transfer.form { offset } else { advance(transfer.file, 0)? };
    Some(files::length(transfer.file).saturating_sub(offset))
}

fn advance(file: c_int, distance: i64) -> Option<u64> {
    // SAFETY: this call takes no pointer.
    unsafe { system_call(libc::SYS_lseek, [file as u64, distance as u64, libc::SEEK_CUR as u64]) }.try_into().ok()
}

fn perform_pieces(thread: &Thread, memory: &ProgramMemory, transfer: &Transfer, total: u64) -> i64 {
    let mut done = 0;
    while done < total {
        let len = (total - done).min(PIECE_BYTES);
        match transfer.perform_piece(thread, memory, done, len) {
            moved if moved == len.cast_signed() => done += len,
            result if done == 0 => return result,
            result => return done.cast_signed() + result.max(0),
        }
    }
    done.cast_signed()
}
