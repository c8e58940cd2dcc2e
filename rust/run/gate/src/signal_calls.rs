//! The system calls about signals, whose state the gate keeps for the program: actions, the alternate stack, and whether SIGSYS is blocked.
//!
//! Errors are negative numbers, and come in the kernel's order.

use std::ffi::c_int;
use std::sync::atomic::Ordering;

use libc::{REG_RSP, SS_DISABLE, SS_ONSTACK};

use crate::actions::SIGNALS;
use crate::assembly::system_call;
use crate::delivery::{SS_AUTODISARM, Visit};
use crate::frame::{Call, Context, Info, MASK_BYTES, Stack, UNBLOCKABLE, bit};

const INVALID: i64 = -(libc::EINVAL as i64);
/// The kernel's `MINSIGSTKSZ`.
const STACK_BYTES_MIN: u64 = 2048;

impl Visit<'_> {
    /// `rt_sigaction`
    pub fn change_action(&mut self, [signal, new, old, set_bytes, ..]: [u64; 6]) -> Result<(), i64> {
        let (signal, actions) = (signal as c_int, self.thread.actions());
        if set_bytes != MASK_BYTES {
            return Err(INVALID);
        }
        let new = (new != 0).then(|| self.memory.read(new)).transpose()?;
        if !(1..=SIGNALS).contains(&signal) {
            return Err(INVALID);
        }
        let before = new.map_or_else(|| Ok(actions.get(signal)), |new| actions.replace(signal, new))?;
        if signal == libc::SIGSYS && new.is_some_and(|new| new.is_ignored()) {
            self.thread.discard_pending();
        }
        if old == 0 { Ok(()) } else { self.memory.write(old, &before) }
    }

    /// `rt_sigprocmask`
    pub fn change_mask(&mut self, [how, new, old, set_bytes, ..]: [u64; 6]) -> Result<(), i64> {
        if set_bytes != MASK_BYTES {
            return Err(INVALID);
        }
        let before = self.thread.shown_mask(self.frame.context.mask);
        if new != 0 {
            let set = self.memory.read::<u64>(new)? & !UNBLOCKABLE;
            self.frame.context.mask = self.thread.set_mask(match how as c_int {
                libc::SIG_BLOCK => before | set,
                libc::SIG_UNBLOCK => before & !set,
                libc::SIG_SETMASK => set,
                _ => return Err(INVALID),
            });
        }
        if old == 0 { Ok(()) } else { self.memory.write(old, &before) }
    }

    /// `rt_sigpending`
    pub fn list_pending(&mut self, [at, set_bytes, ..]: [u64; 6]) -> Result<(), i64> {
        if set_bytes > MASK_BYTES {
            return Err(INVALID);
        }
        let mut set = 0_u64;
        // SAFETY: the set is a live value.
        unsafe { system_call(libc::SYS_rt_sigpending, [&raw mut set as u64, MASK_BYTES]) };
        set |= if self.thread.has_pending() { bit(libc::SIGSYS) } else { 0 };
        set &= self.thread.shown_mask(self.frame.context.mask);
        // SAFETY: the kernel would write there too.
        unsafe { self.memory.copy(at, &raw const set as u64, set_bytes) }
    }

    /// `sigaltstack`
    pub fn change_stack(&mut self, [new, old, ..]: [u64; 6]) -> Result<(), i64> {
        let new = (new != 0).then(|| self.memory.read(new)).transpose()?;
        let before = self.thread.signal_stack.get();
        let state = match before.len {
            0 => SS_DISABLE,
            _ if before.is_in_use_at(self.frame.context.get(REG_RSP)) => SS_ONSTACK,
            _ => 0,
        };
        new.into_iter().try_for_each(|new| self.set_stack(new))?;
        let shown = Stack { flags: state as u32 | before.flags & SS_AUTODISARM, padding: 0, ..before };
        if old == 0 { Ok(()) } else { self.memory.write(old, &shown) }
    }

    fn set_stack(&self, new: Stack) -> Result<(), i64> {
        if self.thread.signal_stack.get().is_in_use_at(self.frame.context.get(REG_RSP)) {
            return Err(-i64::from(libc::EPERM));
        }
        self.thread.signal_stack.set(match (new.flags & !SS_AUTODISARM) as c_int {
            SS_DISABLE => Stack { base: 0, len: 0, ..new },
            0 | SS_ONSTACK if new.len < STACK_BYTES_MIN => return Err(-i64::from(libc::ENOMEM)),
            0 | SS_ONSTACK => new,
            _ => return Err(INVALID),
        });
        Ok(())
    }

    /// `rt_sigreturn`: the gate's handler returns to the context in the program's frame.
    pub fn return_from_handler(&mut self) {
        let Ok(saved) = self.memory.read::<Context>(self.frame.context.get(REG_RSP)) else {
            return self.deliver(&Info::of_kernel(libc::SIGSEGV), self.thread.shown_mask(self.frame.context.mask));
        };
        // The kernel reads these from the program's stack. The pin lasts until the next call.
        self.memory.pin(&self.thread.stub.pins, saved.vector_state, self.frame_bytes(), false);
        self.frame.context = saved;
        self.frame.context.stack = self.thread.stack();
        self.frame.context.mask = self.thread.set_mask(saved.mask);
        let _ = self.set_stack(saved.stack);
    }

    /// Takes SIGSYS out of the signal set of a call, and records the mask with which the call waits.
    #[expect(non_upper_case_globals, reason = "the C library's names")]
    pub fn hide_sigsys(&self, call: &mut Call) {
        use libc::*;
        let (index, is_mask) = match call.number {
            SYS_rt_sigsuspend => (0, true),
            SYS_ppoll => (3, true),
            SYS_epoll_pwait | SYS_epoll_pwait2 => (4, true),
            SYS_pselect6 => (5, true),
            SYS_rt_sigtimedwait => (0, false),
            SYS_signalfd | SYS_signalfd4 => (1, false),
            _ => return,
        };
        let (argument, is_indirect) = (&mut call.arguments[index], call.number == SYS_pselect6);
        let found = if is_indirect && *argument != 0 { self.memory.read(*argument) } else { Ok([*argument, 0]) };
        let Some([at, set_bytes]) = found.ok().filter(|[at, _]| *at != 0) else { return };
        let Ok(set) = self.memory.read::<u64>(at) else { return };
        self.thread.own_mask.store(if is_mask { set & !UNBLOCKABLE } else { 0 }, Ordering::Relaxed);
        self.thread.has_own_mask.set(is_mask);
        let has_sigsys = set & bit(SIGSYS) != 0;
        match call.number {
            SYS_signalfd | SYS_signalfd4 if has_sigsys => self.thread.note_signalfd(),
            SYS_signalfd | SYS_signalfd4 => {}
            _ => self.thread.awaits_sigsys.set(has_sigsys != is_mask),
        }
        if has_sigsys {
            let copy = self.thread.signal_set.as_ptr() as u64;
            self.thread.signal_set.set([set & !bit(SIGSYS), copy, set_bytes]);
            *argument = if is_indirect { copy + MASK_BYTES } else { copy };
        }
    }
}
