//! Enters the program's signal handlers, as the kernel would.
//!
//! The kernel cannot write a frame to a paged stack, such as a coroutine's. So every signal arrives on the gate's stack, and its frame
//! is copied to where the kernel would have put it.

use std::ffi::c_int;
use std::mem::offset_of;

use libc::{REG_EFL, REG_RAX, REG_RDI, REG_RDX, REG_RIP, REG_RSI, REG_RSP, SIGSEGV, SIGSYS};

use crate::actions::{self, Action};
use crate::frame::{Frame, Info, Stack, bit};
use crate::program_memory::ProgramMemory;
use crate::thread::Thread;

pub const SS_AUTODISARM: u32 = 1 << 31;
/// Functions may use so much below the stack pointer.
const RED_ZONE_BYTES: u64 = 128;
const VECTOR_STATE_ALIGN: u64 = 64;
/// The trap, direction and resume flags, which are clear in a handler.
const CLEARED_FLAGS: u64 = 1 << 8 | 1 << 10 | 1 << 16;

/// One run of the gate's signal handler.
pub struct Visit<'a> {
    pub thread: &'static Thread,
    /// It is on the thread's stack of the gate. What is changed in it takes effect when the handler returns.
    pub frame: &'a mut Frame,
    pub memory: ProgramMemory,
}

impl Stack {
    /// Whether a thread with this stack pointer runs on it.
    pub fn is_in_use_at(&self, pointer: u64) -> bool {
        self.flags & SS_AUTODISARM == 0 && self.has(pointer)
    }

    fn has(&self, pointer: u64) -> bool {
        pointer > self.base && pointer - self.base <= self.len
    }
}

impl Visit<'_> {
    /// The length of the frame with the vector registers.
    pub fn frame_bytes(&self) -> u64 {
        self.thread.stack_top() - &raw const *self.frame as u64
    }

    /// Makes the thread continue in the program's handler for a signal. `mask` is the program's while the signal arrived.
    pub fn deliver(&mut self, info: &Info, mask: u64) {
        let (signal, action) = (info.signal, self.thread.actions().take(info.signal));
        let is_blocked = signal == SIGSYS && mask & bit(SIGSYS) != 0;
        if !action.is_handler() || is_blocked {
            return take_default_action(info, &action);
        }
        if self.push_frame(info, &action).is_none() {
            return match signal {
                SIGSEGV => take_default_action(&Info::of_kernel(SIGSEGV), &actions::DEFAULT),
                _ => self.deliver(&Info::of_kernel(SIGSEGV), mask),
            };
        }
        let itself = if action.has(libc::SA_NODEFER) { 0 } else { bit(signal) };
        self.frame.context.mask = self.thread.set_mask(mask | action.mask | itself);
    }

    /// `None` if the program's stack has no space.
    fn push_frame(&mut self, info: &Info, action: &Action) -> Option<()> {
        let (stack, pointer) = (self.thread.signal_stack.get(), self.frame.context.get(REG_RSP));
        let below = pointer.wrapping_sub(RED_ZONE_BYTES);
        let switches = action.has(libc::SA_ONSTACK) && stack.len > 0 && !stack.is_in_use_at(below);
        let top = if switches { stack.base.wrapping_add(stack.len) } else { below } & !(VECTOR_STATE_ALIGN - 1);
        let at = top.wrapping_sub(self.frame_bytes());
        if (switches || stack.is_in_use_at(pointer)) && !stack.has(at) {
            return None;
        }
        let mut shown = Frame { return_address: action.restorer, info: *info, ..*self.frame };
        shown.context.stack = stack;
        shown.context.mask = self.thread.shown_mask(shown.context.mask);
        shown.context.vector_state = top.wrapping_sub(self.thread.stack_top() - shown.context.vector_state);
        // SAFETY: the kernel would write the frame there too.
        unsafe { self.memory.copy(at, &raw const *self.frame as u64, self.frame_bytes()) }.ok()?;
        self.memory.write(at, &shown).ok()?;
        if stack.flags & SS_AUTODISARM != 0 {
            self.thread.signal_stack.set(Stack { flags: libc::SS_DISABLE as u32, ..Stack::default() });
        }
        let context = &mut self.frame.context;
        for (register, value) in [
            (REG_RIP, action.handler),
            (REG_RSP, at),
            (REG_RDI, info.signal as u64),
            (REG_RSI, at + offset_of!(Frame, info) as u64),
            (REG_RDX, at + offset_of!(Frame, context) as u64),
            (REG_RAX, 0),
            (REG_EFL, context.get(REG_EFL) & !CLEARED_FLAGS),
        ] {
            context.set(register, value);
        }
        context.vector_state = 0;
        Some(())
    }
}

/// For a signal without a handler: leaves it to the kernel, which acts when the gate's handler has returned.
pub fn take_default_action(info: &Info, action: &Action) {
    if info.is_fault() || !action.is_ignored() {
        // The kernel has the gate's handler for these. All three end the process.
        if matches!(info.signal, SIGSEGV | libc::SIGBUS | SIGSYS) {
            actions::DEFAULT.install_directly(info.signal);
        }
        info.send_again();
    }
}

/// Delivers a signal to a thread that has left the gate. It blocks all but faults, and that with which the C library changes IDs.
pub fn deliver_outside(frame: &mut Frame) {
    let (info, action) = (frame.info, actions::OF_PROCESS.take(frame.info.signal));
    if !action.is_handler() {
        return take_default_action(&info, &action);
    }
    // SAFETY: the program has given a function with this signature.
    let handler: extern "C" fn(c_int, *mut Info, *mut crate::frame::Context) =
        unsafe { std::mem::transmute(action.handler) };
    handler(info.signal, &raw mut frame.info, &raw mut frame.context);
}
