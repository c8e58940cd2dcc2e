//! The gate's record of a thread, and the stack below it on which all of the thread's signals arrive.
//!
//! Records are never unmapped, because evictors read their pins at any time. That of a thread which is gone is used again.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use weft_sys::call_pins;
use weft_sys::memory::PAGE_BYTES;
use weft_sys::spin_lock::Lock;

use crate::actions::{self, Actions};
use crate::assembly::{self, StubState, system_call};
use crate::files::File;
use crate::frame::{Call, Context, Info, Stack, bit};

/// Two signal frames of up to 12 KiB, the handler, and the hooks.
const STACK_BYTES: u64 = 124 << 10;
/// The longest I/O vector that the kernel accepts.
pub const VECTOR_MAX: usize = 1024;
// <linux/prctl.h>, <asm/prctl.h>
const PR_SET_SYSCALL_USER_DISPATCH: u64 = 59;
const ARCH_SET_GS: u64 = 0x1001;
const ARCH_GET_GS: u64 = 0x1004;
const SELECTOR_BLOCKS: u8 = 1;
/// States of a record. Any other is the id of a thread that may be gone.
const FREE: i64 = 0;
const IN_USE: i64 = -1;

/// All zeros is a valid value. Only its thread uses it, apart from the pins, the atomics and the locks.
#[repr(C)]
pub struct Thread {
    pub stub: StubState,
    state: AtomicI64,
    /// The kernel's id of the thread.
    id: AtomicI64,
    /// The kernel dispatches calls only while this is [`SELECTOR_BLOCKS`].
    selector: Cell<u8>,
    /// The signals that the program has blocked. SIGSYS is not really, because a dispatched call would then kill the process.
    mask: AtomicU64,
    /// The main thread of its process.
    leader: Cell<*const Thread>,
    pub has_children: Cell<bool>,
    /// Whether it has the C library's thread-local data for itself, so that hooks may use that.
    pub has_thread_data: Cell<bool>,
    pub signal_stack: Cell<Stack>,
    actions: Cell<*const Actions>,
    /// Whether a signal has arrived since the handler began.
    pub has_postponed: Cell<bool>,
    /// Whether it prepares or makes a [direct](crate::direct) call that no signal has revoked.
    pub is_direct: AtomicBool,
    /// The call in progress, as the program has made it.
    pub call: Cell<Call>,
    /// How far it is, if it is split.
    pub progress: Cell<Progress>,
    /// The signal set that the kernel gets in place of the call's, followed by the last argument of `pselect6`.
    pub signal_set: Cell<[u64; 3]>,
    /// The signals that the latest call has blocked while it waited. With `has_own_mask`, it has unblocked all others.
    pub own_mask: AtomicU64,
    pub has_own_mask: Cell<bool>,
    pub held: Cell<Held>,
    /// The actions of a child that shares memory but not those.
    own_actions: Actions,
    /// In a leader: the signals that other threads have [passed on](crate::forwarding), by their numbers.
    pub forwarded: Lock<[Info; 32]>,
    /// The [pending](crate::pending) SIGSYS of this thread, and that of its process; all zeros if there is none.
    pub pending: [Cell<Info>; 2],
    /// Whether the latest call waits for SIGSYS, or unblocks it while it waits.
    pub awaits_sigsys: Cell<bool>,
    /// Its place in the [queue](crate::splitting::file_queue) for a file; 0 without one.
    pub file_ticket: AtomicU64,
    /// The `struct msghdr` and the I/O vector of the current piece.
    pub message: Cell<[u64; 7]>,
    pub vector: [Cell<[u64; 2]>; VECTOR_MAX],
}

/// A transfer that the stub makes in pieces; all zeros for any other call.
#[derive(Clone, Copy, Default)]
pub struct Progress {
    pub total: u64,
    pub done: u64,
    pub piece_bytes: u64,
    pub file: File,
    /// Whether it waits for the first byte, and has no piece yet.
    pub is_waiting: bool,
}

impl Progress {
    pub fn next_bytes(&self) -> u64 {
        (self.total - self.done).min(self.piece_bytes)
    }
}

/// A signal that is delivered when the call in progress ends; all zeros if there is none.
#[derive(Clone, Copy, Default)]
pub struct Held {
    pub info: Info,
    /// The thread's mask from before.
    pub mask: u64,
    pub timer: c_int,
}

impl Thread {
    /// A record for a new thread; `None` if there is no memory.
    pub fn take() -> Option<&'static Self> {
        let thread = all().find(|thread| thread.try_take()).or_else(Self::map)?;
        thread.stub.pins.release_all();
        thread.held.take();
        thread.discard_pending();
        thread.has_children.set(false);
        thread.actions.set(&raw const actions::OF_PROCESS);
        thread.signal_stack.set(Stack { flags: libc::SS_DISABLE as u32, ..Stack::default() });
        Some(thread)
    }

    fn try_take(&self) -> bool {
        let state = self.state.load(Ordering::Acquire);
        // SAFETY: this only looks the id up.
        let is_gone =
            || unsafe { system_call(libc::SYS_sched_getscheduler, [state as u64]) } == -i64::from(libc::ESRCH);
        (state == FREE || state != IN_USE && is_gone())
            && self.state.compare_exchange(state, IN_USE, Ordering::AcqRel, Ordering::Relaxed).is_ok()
    }

    fn map() -> Option<&'static Self> {
        let (guard, len) = (PAGE_BYTES as u64, STACK_BYTES + size_of::<Self>() as u64);
        let (protection, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_STACK);
        // SAFETY: a new mapping replaces nothing. It reads as zeros, and is never unmapped.
        let thread = unsafe {
            let at = system_call(libc::SYS_mmap, [0, guard + len, protection as u64, flags as u64, u64::MAX, 0]);
            let at = u64::try_from(at).ok()?;
            system_call(libc::SYS_mprotect, [at, guard, libc::PROT_NONE as u64]);
            &*((at + guard + STACK_BYTES) as *const Self)
        };
        thread.state.store(IN_USE, Ordering::Release);
        thread.stub.pins.enlist();
        Some(thread)
    }

    /// The thread that a signal has interrupted, unless it is outside the gate.
    pub fn of(context: &Context) -> Option<&'static Self> {
        let Stack { base, len, .. } = context.stack;
        // SAFETY: only the gate sets alternate stacks, each below a record.
        (len == STACK_BYTES).then(|| unsafe { &*((base + len) as *const Self) })
    }

    /// The calling thread, unless it is outside the gate, which must be armed.
    pub fn current() -> Option<&'static Self> {
        // SAFETY: only the gate sets the register then, to a record.
        unsafe { (gs_base() as *const Self).as_ref() }
    }

    /// Has the calling thread's calls dispatched, or returns a negative error number. No child inherits that, and `exec` ends it.
    pub fn enable_dispatch(&self) -> Result<(), i64> {
        let (code, selector) = (assembly::unchecked_code(), self.selector.as_ptr() as u64);
        let arguments = [PR_SET_SYSCALL_USER_DISPATCH, 1, code.start, code.end - code.start, selector];
        self.set_dispatched(false);
        // SAFETY: this has no conditions.
        self.id.store(unsafe { system_call(libc::SYS_gettid, []) }, Ordering::Relaxed);
        // SAFETY: the record stays mapped.
        check(unsafe { system_call(libc::SYS_prctl, arguments) })
    }

    /// Makes this the record of the calling thread.
    pub fn attach(&self) -> Result<(), i64> {
        let stack = self.stack();
        self.enable_dispatch()?;
        // SAFETY: the record and its stack stay mapped.
        unsafe {
            check(system_call(libc::SYS_sigaltstack, [&raw const stack as u64]))?;
            check(system_call(libc::SYS_arch_prctl, [ARCH_SET_GS, &raw const *self as u64]))
        }
    }

    /// Undoes that. The caller is not in the handler.
    pub fn detach(&self) {
        let none = Stack { flags: libc::SS_DISABLE as u32, ..Stack::default() };
        self.end_dispatch();
        // SAFETY: the stack is a live value.
        unsafe { system_call(libc::SYS_sigaltstack, [&raw const none as u64]) };
        self.free();
    }

    /// Lets the calling thread's calls pass for good.
    pub fn end_dispatch(&self) {
        // SAFETY: these take no pointers.
        unsafe {
            system_call(libc::SYS_prctl, [PR_SET_SYSCALL_USER_DISPATCH, 0]);
            system_call(libc::SYS_arch_prctl, [ARCH_SET_GS, 0]);
        }
    }

    /// Lets the thread's calls pass, or has them dispatched again.
    pub fn set_dispatched(&self, is_dispatched: bool) {
        // SAFETY: it is this thread's byte. The write is volatile, because the kernel reads it.
        unsafe { self.selector.as_ptr().write_volatile(if is_dispatched { SELECTOR_BLOCKS } else { 0 }) };
    }

    /// What was last [set](Self::set_dispatched).
    pub fn is_dispatched(&self) -> bool {
        self.selector.get() == SELECTOR_BLOCKS
    }

    /// Drops what the previous call has left.
    pub fn forget_call(&self) {
        self.stub.pins.release();
        self.has_own_mask.set(false);
        self.own_mask.store(0, Ordering::Relaxed);
        self.awaits_sigsys.set(false);
        self.progress.take();
    }

    /// No thread uses the record any more.
    pub fn free(&self) {
        self.stub.end_call();
        self.stub.pins.release_all();
        self.state.store(FREE, Ordering::Release);
    }

    /// Keeps the record and its pins until the thread with this id is gone: the kernel touches its memory while it exits.
    pub fn free_after(&self, id: i64) {
        self.state.store(id, Ordering::Release);
    }

    /// In a forked child: frees the records of the threads that were left behind.
    pub fn become_only(&self) {
        all().filter(|other| !std::ptr::eq(*other, self)).for_each(Self::free);
        self.state.store(IN_USE, Ordering::Release);
        self.lead();
        self.discard_pending();
        call_pins::begin_anew();
    }

    /// Makes it the main thread of a new process.
    pub fn lead(&self) {
        self.leader.set(self);
        // SAFETY: that process has no other thread yet.
        unsafe { self.forwarded.renew([Info::default(); 32]) };
    }

    /// Makes it a thread of the same process as `parent`.
    pub fn join(&self, parent: &Self) {
        self.leader.set(parent.leader.get());
    }

    pub fn id(&self) -> i64 {
        self.id.load(Ordering::Relaxed)
    }

    /// All threads in the gate that share this address space.
    pub fn running() -> impl Iterator<Item = &'static Self> {
        all().filter(|thread| thread.state.load(Ordering::Acquire) == IN_USE)
    }

    pub fn running_ids() -> impl Iterator<Item = i64> {
        Self::running().map(Self::id)
    }

    pub fn leader(&self) -> &'static Self {
        // SAFETY: it is a record.
        unsafe { &*self.leader.get() }
    }

    pub fn is_led_by(&self, leader: &Self) -> bool {
        std::ptr::eq(self.leader.get(), leader)
    }

    pub fn discard_pending(&self) {
        self.pending.iter().for_each(|slot| _ = slot.take());
    }

    /// The stack on which its signals arrive.
    pub fn stack(&self) -> Stack {
        Stack { base: self.stack_top() - STACK_BYTES, len: STACK_BYTES, ..Stack::default() }
    }

    pub fn stack_top(&self) -> u64 {
        &raw const *self as u64
    }

    pub fn has_on_stack(&self, address: u64) -> bool {
        (self.stack().base..=self.stack_top()).contains(&address)
    }

    pub fn actions(&self) -> &'static Actions {
        // SAFETY: it is the process's table, or that of a record.
        unsafe { &*self.actions.get() }
    }

    /// Gives a new thread its parent's actions, or a copy of them.
    pub fn inherit_actions(&self, parent: &Self, are_shared: bool) {
        if !are_shared {
            // SAFETY: the record has no thread yet.
            unsafe { self.own_actions.copy_from(parent.actions()) };
        }
        self.actions.set(if are_shared { parent.actions.get() } else { &raw const self.own_actions });
    }

    /// The mask that the program sees, given the kernel's.
    pub fn shown_mask(&self, real: u64) -> u64 {
        real | self.mask.load(Ordering::Relaxed) & bit(libc::SIGSYS)
    }

    /// Whether the program has blocked a signal in this thread.
    pub fn blocks(&self, signal: c_int) -> bool {
        (self.mask.load(Ordering::Relaxed) | self.own_mask.load(Ordering::Relaxed)) & bit(signal) != 0
    }

    /// Records the mask that the program has set, and returns the one for the kernel.
    pub fn set_mask(&self, shown: u64) -> u64 {
        self.mask.store(shown, Ordering::Relaxed);
        shown & !bit(libc::SIGSYS)
    }
}

/// All records, also the free ones.
pub fn all() -> impl Iterator<Item = &'static Thread> {
    // SAFETY: only records enlist pins, which are their first field.
    call_pins::enlisted().map(|pins| unsafe { &*(&raw const *pins).cast::<Thread>() })
}

fn check(result: i64) -> Result<(), i64> {
    if result < 0 { Err(result) } else { Ok(()) }
}

/// The base of the calling thread's GS register.
pub fn gs_base() -> u64 {
    let mut base = 0_u64;
    // SAFETY: the kernel writes one word.
    unsafe { system_call(libc::SYS_arch_prctl, [ARCH_GET_GS, &raw mut base as u64]) };
    base
}
