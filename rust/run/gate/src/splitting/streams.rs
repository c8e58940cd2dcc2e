//! Splits a transfer that the kernel does not make atomically either: on a pipe, a stream socket or a device.

use std::ffi::c_int;
use std::mem::offset_of;

use libc::{MSG_CMSG_CLOEXEC, MSG_DONTWAIT, MSG_MORE, MSG_NOSIGNAL, MSG_PEEK, MSG_WAITALL, msghdr};

use super::transfer::{Form, PIECE_BYTES, Transfer};
use crate::files::{self, File, Kind};
use crate::frame::Call;
use crate::program_memory::ProgramMemory;
use crate::thread::{Progress, Thread};

const KNOWN_SOCKET_FLAGS: c_int = MSG_CMSG_CLOEXEC | MSG_DONTWAIT | MSG_MORE | MSG_NOSIGNAL | MSG_PEEK | MSG_WAITALL;

/// A read has at least this much space for what arrives after it has begun: all that a pipe holds by default.
const ARRIVING_BYTES_MIN: u64 = 64 << 10;

fn blocks(transfer: &Transfer) -> bool {
    transfer.flags & MSG_DONTWAIT == 0 && files::status_flags(transfer.file) & libc::O_NONBLOCK == 0
}

/// Whether it is a read that finds its socket empty. Peeking at one byte waits and fails in the same way, and pins nothing.
pub fn would_wait(transfer: &Transfer, file: File) -> bool {
    let is_known = match transfer.form {
        Form::Socket(_) => transfer.flags & (MSG_PEEK | !KNOWN_SOCKET_FLAGS) == 0,
        form => form == Form::AtPosition && transfer.flags == 0,
    };
    (transfer.reads && is_known && file.kind == Kind::Socket)
        && blocks(transfer)
        && files::queued_bytes(transfer.file) == 0
        && files::can_peek(transfer.file)
}

/// Plans a transfer of `total` bytes. `None` if it is made whole: it fits into the thread's `share`, or would mean something else in
/// pieces.
pub fn plan(transfer: &Transfer, file: File, total: u64, share: u64, memory: &ProgramMemory) -> Option<Progress> {
    let fits = total <= share;
    let is_known = match (transfer.form, file.kind) {
        (Form::Random, _) => true,
        (Form::Socket(_), Kind::Socket) => transfer.flags & !KNOWN_SOCKET_FLAGS == 0,
        (Form::Socket(_), _) | (_, Kind::Other | Kind::UnknownDevice) => false,
        _ => transfer.flags == 0,
    };
    if !is_known || file.kind == Kind::Socket && !files::is_stream_socket(transfer.file) {
        return None;
    }
    let in_pieces = Progress { total, done: 0, piece_bytes: PIECE_BYTES, file, is_waiting: false };
    if !matches!(file.kind, Kind::Pipe | Kind::Socket) {
        return (!fits).then_some(in_pieces);
    }
    let waits = blocks(transfer);
    if transfer.reads && !(waits && transfer.flags & MSG_WAITALL != 0) {
        let arriving_bytes = if waits { share.clamp(ARRIVING_BYTES_MIN, PIECE_BYTES) } else { PIECE_BYTES };
        // It returns what has arrived. All of that must fit, because programs take a short read to mean that no more is there.
        let total = total.min(files::queued_bytes(transfer.file) + arriving_bytes);
        return Some(Progress { total, piece_bytes: total, ..in_pieces });
    }
    // A write that does not wait takes only the start of its buffer, so fetching all of it would be wasted.
    (!(fits && waits) && can_continue(transfer, memory)).then_some(in_pieces)
}

/// Whether the rest of a transfer needs nothing but its data. Descriptors are sent with the first bytes.
fn can_continue(transfer: &Transfer, memory: &ProgramMemory) -> bool {
    let passes_descriptors = |at| {
        let control = memory.read::<libc::cmsghdr>(at);
        control.is_ok_and(|control| (control.cmsg_level, control.cmsg_type) == (libc::SOL_SOCKET, libc::SCM_RIGHTS))
    };
    match transfer.form {
        Form::Socket([.., control, control_bytes, _]) if control_bytes > 0 => {
            !transfer.reads && passes_descriptors(control)
        }
        _ => transfer.flags & MSG_PEEK == 0,
    }
}

/// The call for the next piece.
pub fn piece(transfer: &Transfer, thread: &Thread, memory: &ProgramMemory) -> Call {
    let (mut call, progress) = (thread.call.get(), thread.progress.get());
    if progress.is_waiting {
        let arguments = [transfer.file as u64, thread.message.as_ptr() as u64, 1, MSG_PEEK as u64, 0, 0];
        return Call { number: libc::SYS_recvfrom, arguments };
    }
    let vector = transfer.select(thread, memory, progress.done, progress.next_bytes());
    let message = |number, mut header: [u64; 7], flags: c_int| {
        header[2..4].copy_from_slice(&vector);
        thread.message.set(header);
        Call { number, arguments: [transfer.file as u64, thread.message.as_ptr() as u64, flags as u64, 0, 0, 0] }
    };
    match transfer.form {
        // A socket raises SIGPIPE only in a call that has sent nothing.
        _ if progress.file.kind == Kind::Socket && !transfer.reads && progress.done > 0 => {
            return message(libc::SYS_sendmsg, [0; 7], transfer.flags | MSG_NOSIGNAL);
        }
        Form::Socket(header) if matches!(call.number, libc::SYS_sendmsg | libc::SYS_recvmsg) => {
            return message(call.number, header, transfer.flags);
        }
        Form::Random => call.arguments[0..2].copy_from_slice(&thread.vector[0].get()),
        // These keep their numbers, which `/proc` and seccomp filters see.
        _ if matches!(call.number, libc::SYS_read | libc::SYS_write | libc::SYS_recvfrom | libc::SYS_sendto) => {
            call.arguments[1..3].copy_from_slice(&thread.vector[0].get());
        }
        _ => return transfer.vectored(vector, progress.done),
    }
    call
}

/// Whether the call must return its count instead of making the next piece: its descriptor names another file now, or the piece
/// would consume an error that belongs to the next call.
pub fn is_broken(transfer: &Transfer, progress: Progress) -> bool {
    let has_only_error =
        || files::has_error(transfer.file) && !(transfer.reads && files::queued_bytes(transfer.file) > 0);
    progress.done > 0
        && (files::describe(transfer.file) != progress.file || progress.file.kind == Kind::Socket && has_only_error())
}

/// Counts the result of a piece, or of a call that is not split. Returns that of the whole call, unless another piece follows.
pub fn count(thread: &Thread, memory: &ProgramMemory, result: i64) -> Option<i64> {
    let (before, call) = (thread.progress.get(), thread.call.get());
    let Ok(moved) = u64::try_from(result) else {
        // A socket reports this error only once. After a count, the next call would take a reset connection for a clean end.
        let is_consumed = before.file.kind == Kind::Socket
            && ![libc::EINTR, libc::EAGAIN, libc::EFAULT, libc::EPIPE].contains(&(-result as c_int));
        return Some(if before.done > 0 && !is_consumed { before.done as i64 } else { result });
    };
    if before.total > 0
        && call.number == libc::SYS_recvmsg
        && let Err(error) = return_header(thread, memory, call.arguments[1])
    {
        return Some(error);
    }
    let done = before.done + moved;
    thread.progress.set(Progress { done, ..before });
    (done >= before.total || moved < before.next_bytes()).then_some(done as i64)
}

/// Copies what the kernel has written to the gate's `struct msghdr` to the program's.
fn return_header(thread: &Thread, memory: &ProgramMemory, at: u64) -> Result<(), i64> {
    let [_, name_bytes, .., control_bytes, flags] = thread.message.get();
    memory.write(at + offset_of!(msghdr, msg_namelen) as u64, &(name_bytes as u32))?;
    memory.write(at + offset_of!(msghdr, msg_controllen) as u64, &control_bytes)?;
    memory.write(at + offset_of!(msghdr, msg_flags) as u64, &(flags as u32))
}
