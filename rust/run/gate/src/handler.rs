//! The gate's signal handler, and how threads enter and leave the gate.

use std::ffi::{c_int, c_void};
use std::io;
use std::mem::offset_of;
use std::sync::atomic::{AtomicBool, Ordering};

use libc::{REG_RCX, REG_RIP, REG_RSP, SIG_SETMASK, SIGSYS};

use crate::actions::{self, HANDLER};
use crate::assembly::{self, SYSCALL_BYTES, system_call};
use crate::delivery::{self, Visit};
use crate::direct;
use crate::frame::{Context, Frame, Stack, change_mask};
use crate::hooks::{self, HOOKS, Hooks};
use crate::interruption;
use crate::program_memory::ProgramMemory;
use crate::thread::{self, Thread};
use crate::ticks;

// <asm-generic/siginfo.h>, <linux/audit.h>
const SYS_USER_DISPATCH: c_int = 2;
const AUDIT_ARCH_X86_64: u64 = 0xc000_003e;

static HAS_PROTECTION_KEYS: AtomicBool = AtomicBool::new(false);

/// Passes all system calls of this thread through the gate from now on, and those of the threads and processes that it starts, until
/// they run another program. Call it once, while the process has no other thread.
///
/// # Errors
/// The kernel's, or the program uses the GS register. Nothing has changed then.
pub fn arm(hooks: Hooks) -> io::Result<()> {
    if thread::gs_base() != 0 {
        return Err(io::Error::other("it uses the GS register"));
    }
    HOOKS.get_or_init(|| hooks);
    HANDLER.store(on_signal as *const () as u64, Ordering::Relaxed);
    HAS_PROTECTION_KEYS.store(assembly::has_protection_keys(), Ordering::Relaxed);
    let thread = Thread::take().ok_or(io::ErrorKind::OutOfMemory)?;
    let (mask, mut stack) = (change_mask(SIG_SETMASK, u64::MAX), Stack::default());
    // SAFETY: the stack is a live value.
    unsafe { system_call(libc::SYS_sigaltstack, [0, &raw mut stack as u64]) };
    thread.signal_stack.set(stack);
    thread.has_thread_data.set(true);
    thread.lead();
    if let Err(error) = thread.attach() {
        change_mask(SIG_SETMASK, mask);
        return Err(io::Error::from_raw_os_error(-error as c_int));
    }
    thread.actions().adopt();
    direct::allow();
    thread.set_dispatched(true);
    change_mask(SIG_SETMASK, thread.set_mask(mask));
    Ok(())
}

/// Takes the calling thread out of the gate, with the threads that it starts. It must never pass paged memory to the kernel.
pub fn leave() {
    if let Some(thread) = HOOKS.get().and_then(|_| Thread::current()) {
        let mask = change_mask(SIG_SETMASK, u64::MAX);
        let shown = thread.shown_mask(mask);
        thread.detach();
        change_mask(SIG_SETMASK, shown);
    }
}

/// Calls `body` with the calling thread's system calls passed straight to the kernel. Its signals must be blocked, and it must
/// neither pass evictable memory to the kernel nor start a thread.
pub fn bypass<T>(body: impl FnOnce() -> T) -> T {
    let thread = HOOKS.get().and_then(|_| Thread::current()).filter(|thread| thread.is_dispatched());
    thread.inspect(|thread| thread.set_dispatched(false));
    let result = body();
    thread.inspect(|thread| thread.set_dispatched(true));
    result
}

extern "C" fn on_signal(signal: c_int, _: *mut c_void, context: *mut Context) {
    // SAFETY: the kernel has put the context into a frame, which only this run of the handler uses.
    let frame = unsafe { &mut *context.byte_sub(offset_of!(Frame, context)).cast::<Frame>() };
    let Some(thread) = Thread::of(&frame.context) else { return delivery::deliver_outside(frame) };
    if thread.has_on_stack(frame.context.get(REG_RSP)) {
        return on_nested_signal(thread, frame);
    }
    thread.set_dispatched(false);
    if HAS_PROTECTION_KEYS.load(Ordering::Relaxed) {
        // SAFETY: the CPU has them.
        unsafe { assembly::allow_all_keys() };
    }
    let is_trap = signal == SIGSYS && frame.info.code == SYS_USER_DISPATCH;
    let memory = ProgramMemory::with_mask(if is_trap { frame.context.mask } else { u64::MAX });
    let at = frame.context.get(REG_RIP);
    let mut visit = Visit { thread, frame, memory };
    match is_trap {
        true if at == assembly::result_trap() + SYSCALL_BYTES => visit.take_result(),
        true if visit.frame.info.details[1] >> 32 == AUDIT_ARCH_X86_64 => visit.begin_call(),
        true => hooks::stop(format_args!("it has made a 32-bit system call")),
        false => {
            if signal == SIGSYS && has_hidden_trap(&visit) {
                visit.frame.context.set(REG_RIP, at - SYSCALL_BYTES);
            }
            visit.take_signal();
        }
    }
    visit.release_pending();
    // Not at the start: a signal can interrupt the handler before its first instruction.
    thread.has_postponed.set(false);
    thread.set_dispatched(true);
}

/// Whether the program has just tried a call, whose trap the kernel has merged with another pending SIGSYS. Only the `syscall`
/// instruction leaves the address of the next one in rcx: the gate never does.
fn has_hidden_trap(visit: &Visit<'_>) -> bool {
    let (context, stub) = (&visit.frame.context, assembly::unchecked_code());
    let at = context.get(REG_RIP);
    context.get(REG_RCX) == at
        && !(stub.start..=stub.end + SYSCALL_BYTES).contains(&at)
        && visit.memory.read::<[u8; 2]>(at - SYSCALL_BYTES) == Ok([0x0f, 0x05])
}

/// A signal has interrupted the handler itself.
fn on_nested_signal(thread: &Thread, frame: &mut Frame) {
    // A lost page is no bad pointer. The call would transfer less, and few programs check for that.
    let is_lost = frame.info.signal == libc::SIGBUS && frame.info.is_fault() && (hooks::get().has_lost_page)();
    match assembly::recovery_from(frame.context.get(REG_RIP)).filter(|_| !is_lost) {
        Some(next) if frame.info.is_fault() => frame.context.set(REG_RIP, next),
        None if frame.info.is_fault() => delivery::take_default_action(&frame.info, &actions::DEFAULT),
        _ if ticks::is_tick(thread, &frame.info) => {}
        _ => {
            thread.has_postponed.set(true);
            interruption::postpone(frame);
        }
    }
}
