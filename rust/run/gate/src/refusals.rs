//! What the gate does where it cannot pin a call's memory: it refuses the call, or ends paging. It also reports what it may have missed.

use std::cell::Cell;
use std::ffi::{c_int, c_long};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use weft_sys::call_pins;

use crate::buffers::{Buffer, Walk};
use crate::commands::Obstacle;
use crate::frame::Call;
use crate::hooks::{self, Unknown};
use crate::program_memory::ProgramMemory;
use crate::table::{self, Entry};

/// No system call has a number from here on, except in the x32 ABI.
const NUMBERS: usize = 1024;
const X32: c_long = 0x4000_0000;

/// Each message is printed once for each call. These are bits for their kinds.
static REPORTED: [AtomicU8; NUMBERS] = [const { AtomicU8::new(0) }; NUMBERS];
const REFUSAL: u8 = 1;
const FAULT: u8 = 2;
/// Whether paging has ended, and all pages are back.
static IS_RESIDENT: AtomicBool = AtomicBool::new(false);

/// The buffers of a call, or the error with which it fails. If the gate does not know them, paging ends. Where that is
/// impossible, the call fails as on a kernel that lacks it.
pub fn buffers_of(call: &Call) -> Result<&'static [Buffer], c_int> {
    let file = call.arguments[0] as c_int;
    // The other two would take from the gate what it needs.
    let avoids_refusal = hooks::get().avoids_refusals && !matches!(call.number, libc::SYS_prctl | libc::SYS_arch_prctl);
    let unknown = match table::find(call.number) {
        Some((_, Entry::Uses(buffers))) => return Ok(buffers),
        Some((name, Entry::Refused(_))) if avoids_refusal => Unknown::Call(call.number, Some(name)),
        Some((name, Entry::Refused(error))) => return Err(refuse(call, name, error)),
        Some((name, Entry::ByCommand(find))) => match find(&call.arguments) {
            Ok(buffers) => return Ok(buffers),
            Err(Obstacle::Refused(_)) if avoids_refusal => Unknown::Call(call.number, Some(name)),
            Err(Obstacle::Refused(error)) => return Err(refuse(call, name, error)),
            Err(Obstacle::Unknown(command)) => Unknown::Command(name, command, None),
            Err(Obstacle::UnknownForFile(command)) => Unknown::Command(name, command, Some(file)),
        },
        Some((name, Entry::Opaque)) => Unknown::Call(call.number, Some(name)),
        None if call.number < 0 || (NUMBERS as c_long..X32).contains(&call.number) => return Ok(&[]),
        None => Unknown::Call(call.number, None),
    };
    if !call_pins::is_all_pinned() && !(hooks::get().can_end_paging)(unknown) {
        return Err(match (unknown, call.number) {
            (Unknown::Call(..), _) => libc::ENOSYS,
            (_, libc::SYS_ioctl) => libc::ENOTTY,
            (_, libc::SYS_getsockopt | libc::SYS_setsockopt) => libc::ENOPROTOOPT,
            _ => libc::EINVAL,
        });
    }
    end_paging(unknown);
    Ok(&[])
}

fn refuse(call: &Call, name: &str, error: c_int) -> c_int {
    if error != 0 && is_first(call.number, REFUSAL) {
        (hooks::get().refused)(name, error);
    }
    error
}

/// Returns when every page is resident, for good.
pub fn end_paging(cause: Unknown) {
    if !IS_RESIDENT.load(Ordering::Acquire) {
        call_pins::pin_all();
        (hooks::get().end_paging)(cause);
        IS_RESIDENT.store(true, Ordering::Release);
    }
}

/// Reports an `EFAULT`, unless no page can be missing, or one of the call's pointers is bad.
pub fn report_fault(call: &Call, memory: &ProgramMemory) {
    let Some((name, _)) = table::find(call.number).filter(|_| call_pins::is_watching()) else { return };
    // Without any buffer, a null pointer is the cause. Rust's standard library probes for `statx` that way.
    let are_valid = Cell::new(None);
    // The buffer of a plain read must be writable too.
    let is_output =
        |at| matches!(call.number, libc::SYS_read | libc::SYS_pread64 | libc::SYS_recvfrom) && at == call.arguments[1];
    let is_usable = |range: Range<u64>| {
        memory.touch(range.clone(), false) && (!is_output(range.start) || memory.is_writable(range))
    };
    let visit = &|at: u64, len| {
        are_valid
            .set(Some(are_valid.get() != Some(false) && at.checked_add(len).is_some_and(|end| is_usable(at..end))));
    };
    let walk = Walk { memory, wants_text: &|_| true, visit };
    buffers_of(call).unwrap_or_default().iter().for_each(|buffer| walk.buffer(call, *buffer));
    if are_valid.get() == Some(true) && is_first(call.number, FAULT) {
        (hooks::get().warn)(format_args!(
            "the system call {name} has failed with EFAULT, and the program has got that error. If the call succeeds without \
             `weft run`, it uses memory that Weft has not kept resident; set vm.unprivileged_userfaultfd=1"
        ));
    }
}

fn is_first(number: c_long, kind: u8) -> bool {
    REPORTED[number as usize].fetch_or(kind, Ordering::Relaxed) & kind == 0
}
