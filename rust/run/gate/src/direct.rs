//! Direct calls: until paging starts, the commonest calls on files are pinned and made without a trap.
//!
//! They run on the program's stack and with its signal mask, so a signal can arrive at any instruction. It [revokes](Visit::revoke)
//! the call, and the caller then makes an ordinary one. Decision 31 has the safety argument.
//!
//! Nothing here reads the program's memory. Nor has it a destructor, so a handler may leave by `longjmp` or by unwinding.

use std::ffi::{c_int, c_long};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, compiler_fence};

use libc::{REG_RAX, REG_RCX, REG_RIP, SIGSYS};
use weft_sys::call_pins;

use crate::actions::HAS_IGNORED_SIGSYS;
use crate::assembly::{self, SYSCALL_BYTES};
use crate::buffers::Buffer;
use crate::delivery::Visit;
use crate::files::{self, Kind};
use crate::frame::{Call, INTERRUPTED};
use crate::program_memory::{ProgramMemory, paged_part};
use crate::splitting::file_queue::{self, Access};
use crate::splitting::{self, Transfer};
use crate::table::{self, Entry};
use crate::thread::Thread;

/// The kernel reads no more of a path.
const PATH_BYTES: u64 = libc::PATH_MAX as u64;
// <asm/hwcap2.h>
const HWCAP2_FSGSBASE: u64 = 1 << 1;

static IS_ALLOWED: AtomicBool = AtomicBool::new(false);

unsafe extern "C-unwind" {
    fn pthread_testcancel();
}

/// Called once the gate is armed.
pub fn allow() {
    // SAFETY: this has no conditions.
    IS_ALLOWED.store(unsafe { libc::getauxval(libc::AT_HWCAP2) } & HWCAP2_FSGSBASE != 0, Relaxed);
}

/// Called before each trapped call. A seccomp filter may allow only the system calls that the C library would have chosen,
/// and a traced thread leaves the gate, after which it may set the GS register.
pub fn note_call(call: &Call) {
    let is_filter = call.number == libc::SYS_prctl && call.arguments[0] as c_int == libc::PR_SET_SECCOMP;
    if is_filter || matches!(call.number, libc::SYS_seccomp | libc::SYS_ptrace) {
        IS_ALLOWED.store(false, SeqCst);
    }
}

/// Makes a call without a trap, and returns the kernel's result. After `None`, the caller must make it through the C library.
/// Like their functions there, `read`, `write`, `openat` and `close` are cancellation points.
///
/// # Safety
/// As for that call, which is one of those four, `lseek`, `fstat`, `newfstatat`, or `ioctl` with `TCGETS`.
pub unsafe fn call_directly(number: c_long, arguments @ [first, second, third, fourth]: [u64; 4]) -> Option<i64> {
    if !IS_ALLOWED.load(Relaxed) || call_pins::is_watching() {
        return None;
    }
    // SAFETY: the kernel allows the instruction, and the armed gate sets the register only to a record.
    let thread = unsafe { (assembly::read_gs_base() as *const Thread).as_ref() }?;
    if !thread.is_dispatched() || !thread.has_thread_data.get() {
        return None;
    }
    if matches!(number, libc::SYS_read | libc::SYS_write | libc::SYS_openat | libc::SYS_close) {
        // SAFETY: no frame of the gate has a destructor.
        unsafe { pthread_testcancel() };
    }
    let call = Call { number, arguments: [first, second, third, fourth, 0, 0] };
    // This comes first, so that a signal at any later instruction revokes it.
    thread.is_direct.store(true, Relaxed);
    compiler_fence(SeqCst);
    thread.forget_call();
    let is_ready = take_turn(thread, &call) && pin(thread, &call);
    // SAFETY: the caller's promise.
    let result = if is_ready { unsafe { assembly::call_if(&thread.is_direct, number, arguments) } } else { None };
    thread.is_direct.store(false, Relaxed);
    thread.stub.end_call();
    result
}

/// Returns whether the call can be made now, and whole.
fn take_turn(thread: &Thread, call: &Call) -> bool {
    let transfer = Transfer::of(call, &ProgramMemory::with_mask(0));
    if transfer.is_some_and(|transfer| !splitting::is_small(&transfer, call.arguments[2])) {
        return false;
    }
    // A call that waits would miss another thread's cancellation. A SIGSYS that the program does not handle would revoke it, and
    // the next signal could then arrive before the call is repeated.
    let handles_sigsys = thread.shown_mask(0) == 0 && !HAS_IGNORED_SIGSYS.load(Relaxed);
    if handles_sigsys && Thread::running().nth(1).is_none() {
        return true;
    }
    match transfer {
        Some(transfer) => {
            let file = files::describe(transfer.file);
            file.kind == Kind::Regular && file_queue::try_enter(thread, Access::to(file, &transfer))
        }
        // Opening a FIFO waits for its other end.
        None if call.number == libc::SYS_openat => false,
        // Closing a socket or a terminal can wait for its output to drain.
        None if call.number == libc::SYS_close && files::describe(call.arguments[0] as c_int).kind != Kind::Regular => {
            false
        }
        None => Access::of(call).is_none_or(|access| file_queue::try_enter(thread, access)),
    }
}

/// Pins the call's buffers. Returns whether paging had not started by then, so that its start will populate them.
fn pin(thread: &Thread, call: &Call) -> bool {
    let buffers = match table::find(call.number) {
        Some((_, Entry::Uses(buffers))) => Some(buffers),
        Some((_, Entry::ByCommand(find))) => find(&call.arguments).ok(),
        _ => None,
    };
    let pin = |at: usize, len| {
        let range = paged_part(call.arguments[at], len);
        range.is_empty() || thread.stub.pins.pin_before_paging(range)
    };
    buffers.is_some_and(|buffers| {
        buffers.iter().all(|buffer| match *buffer {
            Buffer::Fixed(at, len) => pin(at, len),
            Buffer::Bytes(at, len) => pin(at, call.arguments[len]),
            Buffer::Text(at) => pin(at, PATH_BYTES),
            _ => false,
        })
    })
}

impl Visit<'_> {
    /// A signal has arrived outside the stub. A direct call loses its pins, and never begins or restarts.
    pub fn revoke(&mut self) {
        let (thread, context, entry) = (self.thread, &mut self.frame.context, assembly::direct_entry());
        thread.is_direct.store(false, Relaxed);
        thread.stub.end_call();
        let at = context.get(REG_RIP);
        if !entry.contains(&at) {
            return;
        }
        // The kernel restarts a call after any SIGSYS, because that is the gate's action for it.
        let is_restarted = at == entry.end - SYSCALL_BYTES && context.get(REG_RCX) == entry.end;
        let is_handled = self.frame.info.signal == SIGSYS && thread.shown_mask(0) == 0;
        let action = (is_restarted && is_handled).then(|| thread.actions().get(SIGSYS));
        let fails = action.is_some_and(|action| action.is_handler() && !action.has(libc::SA_RESTART));
        context.set(REG_RAX, INTERRUPTED as u64);
        context.set(REG_RCX, fails.into());
        context.set(REG_RIP, entry.end);
    }
}
