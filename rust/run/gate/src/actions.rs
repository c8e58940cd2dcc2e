//! The program's signal actions. The kernel has the gate's handler in place of each of the program's.

use std::ffi::c_int;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use libc::{SA_NOCLDSTOP, SA_NOCLDWAIT, SA_ONSTACK, SA_RESETHAND, SA_RESTART, SA_SIGINFO, SIGBUS, SIGSEGV, SIGSYS};

use weft_sys::spin_lock::Lock;

use crate::assembly::{self, system_call};
use crate::frame::{MASK_BYTES, UNBLOCKABLE, bit};

pub const SIGNALS: c_int = 64;
const SA_RESTORER: c_int = 0x0400_0000;
const SA_EXPOSE_TAGBITS: c_int = 0x800;
/// The flags on which the kernel acts before a handler runs.
const KERNELS_FLAGS: c_int = SA_NOCLDSTOP | SA_NOCLDWAIT | SA_RESTART;
/// The kernel forgets all others.
const KNOWN_FLAGS: c_int =
    KERNELS_FLAGS | SA_SIGINFO | SA_ONSTACK | SA_RESETHAND | SA_RESTORER | SA_EXPOSE_TAGBITS | libc::SA_NODEFER;
/// The gate handles these whatever the program has asked for: its traps, and faults on bad pointers.
const RESERVED: u64 = bit(SIGSYS) | bit(SIGSEGV) | bit(SIGBUS);
/// Blocked while a trap is handled. The standard signals are not, or the kernel would pass them to another thread, and programs rely
/// on their main thread being interrupted. Real-time signals could not be postponed without changing their order.
const BLOCKED_IN_TRAP: u64 = u64::MAX << 31;

/// The address of the gate's signal handler.
pub static HANDLER: AtomicU64 = AtomicU64::new(0);
/// Whether the program has ever ignored SIGSYS. Unlike the actions, it can be read outside the handler.
pub static HAS_IGNORED_SIGSYS: AtomicBool = AtomicBool::new(false);
/// Those of the process. A child that shares its memory but not its actions has a copy.
pub static OF_PROCESS: Actions = Actions(Lock::new([DEFAULT; SIGNALS as usize]));

/// The kernel's `struct sigaction`.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct Action {
    pub handler: u64,
    flags: u64,
    pub restorer: u64,
    pub mask: u64,
}

pub const DEFAULT: Action = Action { handler: libc::SIG_DFL as u64, flags: 0, restorer: 0, mask: 0 };

/// All zeros is a valid value.
pub struct Actions(Lock<[Action; SIGNALS as usize]>);

impl Action {
    pub fn has(&self, flag: c_int) -> bool {
        self.flags as c_int & flag != 0
    }

    pub fn is_ignored(&self) -> bool {
        self.handler == libc::SIG_IGN as u64
    }

    pub fn is_handler(&self) -> bool {
        self.handler != DEFAULT.handler && !self.is_ignored()
    }

    /// Gives it to the kernel as it is. Returns a negative error number if that fails.
    pub fn install_directly(&self, signal: c_int) -> i64 {
        // SAFETY: the action is a live value.
        unsafe { system_call(libc::SYS_rt_sigaction, [signal as u64, &raw const *self as u64, 0, MASK_BYTES]) }
    }

    /// Gives the kernel the action that stands for it.
    fn install(&self, signal: c_int) -> i64 {
        HAS_IGNORED_SIGSYS.fetch_or(signal == SIGSYS && self.is_ignored(), Ordering::Relaxed);
        if !self.is_handler() && bit(signal) & RESERVED == 0 {
            return self.install_directly(signal);
        }
        let (flags, mask) = match signal {
            SIGSYS => (SA_RESTART, BLOCKED_IN_TRAP),
            _ if !self.is_handler() => (SA_RESTART, u64::MAX),
            _ => (self.flags as c_int & KERNELS_FLAGS, u64::MAX),
        };
        let flags = (flags | SA_SIGINFO | SA_ONSTACK | SA_RESTORER) as u64;
        Self { handler: HANDLER.load(Ordering::Relaxed), flags, restorer: assembly::restorer(), mask }
            .install_directly(signal)
    }
}

impl Actions {
    /// Calls `body` while no other thread changes an action.
    pub fn locked<T>(&self, body: impl FnOnce(&mut [Action; SIGNALS as usize]) -> T) -> T {
        self.0.with(body)
    }

    /// Becomes a copy of `other`.
    ///
    /// # Safety
    /// No thread uses these. One that a fork has left behind may have locked them.
    pub unsafe fn copy_from(&self, other: &Self) {
        // SAFETY: the caller's promise.
        other.locked(|theirs| unsafe { self.0.renew(*theirs) });
    }

    /// Takes over the actions that the kernel has now.
    pub fn adopt(&self) {
        self.locked(|actions| {
            for (signal, action) in (1..).zip(actions) {
                // SAFETY: the action is a live value.
                unsafe { system_call(libc::SYS_rt_sigaction, [signal as u64, 0, &raw mut *action as u64, MASK_BYTES]) };
                // Setting a signal to be ignored again would discard a pending one.
                if action.is_handler() || bit(signal) & RESERVED != 0 {
                    action.install(signal);
                }
            }
        });
    }

    /// Gives the kernel the program's own actions again.
    pub fn restore(&self) {
        self.locked(|actions| {
            let is_replaced = |(signal, action): &(c_int, &Action)| action.is_handler() || bit(*signal) & RESERVED != 0;
            (1..).zip(&*actions).filter(is_replaced).for_each(|(signal, action)| _ = action.install_directly(signal));
        });
    }

    /// Does to the table what `CLONE_CLEAR_SIGHAND` has done in the kernel.
    pub fn clear_handlers(&self) {
        self.locked(|actions| {
            for (signal, action) in (1..).zip(actions) {
                *action =
                    Action { handler: if action.is_handler() { DEFAULT.handler } else { action.handler }, ..DEFAULT };
                if bit(signal) & RESERVED != 0 {
                    action.install(signal);
                }
            }
        });
    }

    pub fn get(&self, signal: c_int) -> Action {
        self.locked(|actions| actions[signal as usize - 1])
    }

    /// Sets an action, and returns the one from before, or the kernel's negative error number.
    pub fn replace(&self, signal: c_int, new: Action) -> Result<Action, i64> {
        let new = Action { flags: new.flags & u64::from(KNOWN_FLAGS as u32), mask: new.mask & !UNBLOCKABLE, ..new };
        self.locked(|actions| match new.install(signal) {
            0 => Ok(std::mem::replace(&mut actions[signal as usize - 1], new)),
            error => Err(error),
        })
    }

    /// The action for a signal that is delivered now.
    pub fn take(&self, signal: c_int) -> Action {
        self.locked(|actions| {
            let action = &mut actions[signal as usize - 1];
            let found = *action;
            if found.is_handler() && found.has(SA_RESETHAND) {
                action.handler = DEFAULT.handler;
                action.install(signal);
            }
            found
        })
    }
}
