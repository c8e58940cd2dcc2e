//! Signals that arrive during a system call. The program's handler sees the registers that it would see natively.
//!
//! | The signal finds the thread | Then |
//! |---|---|
//! | in the gate's handler | it is [postponed](postpone) until that returns |
//! | before the stub's `syscall`, or between two pieces | it is held until the call ends, or a timer interrupts that |
//! | in a call that the kernel restarts | the thread goes back to the program's own instruction |
//! | after the call | the call is finished first |
//!
//! Why not deliver a signal before the call? Fetching pages takes long, and the program may have just checked that none has arrived.
//! The call could then wait for ever, or never begin under a fast timer. A held signal counts as having arrived when the timer fires.

use std::ffi::c_int;
use std::sync::atomic::Ordering;

use libc::{REG_RAX, REG_RCX, REG_RIP, SIGSYS};

use crate::assembly::{self, SYSCALL_BYTES, system_call};
use crate::delivery::Visit;
use crate::forwarding;
use crate::frame::{Call, Frame, INTERRUPTED, Info, bit};
use crate::thread::Held;
use crate::ticks::{is_tick, start_timer};

/// Makes the frame's signal pending again, and blocks it in the context that it has interrupted.
pub fn postpone(frame: &mut Frame) {
    frame.info.send_again();
    frame.context.mask |= bit(frame.info.signal);
}

impl Visit<'_> {
    /// The stub has passed on a result.
    pub fn take_result(&mut self) {
        if self.end_piece(self.frame.context.get(REG_RAX) as i64) {
            self.deliver_held();
        }
    }

    /// A signal has arrived that is no trap.
    pub fn take_signal(&mut self) {
        let (thread, info, at) = (self.thread, self.frame.info, self.frame.context.get(REG_RIP));
        let (stub, trap) = (assembly::stub(), assembly::result_trap());
        let mut arrived = forwarding::route(thread, info).filter(|info| !is_tick(thread, info));
        let mut mask = thread.shown_mask(self.frame.context.mask);
        let is_in_call = stub.contains(&at) || (trap..=trap + SYSCALL_BYTES).contains(&at);
        if !is_in_call {
            self.revoke();
        }
        let (result, is_holding) = (self.frame.context.get(REG_RAX) as i64, thread.held.get().info.signal != 0);
        let is_interrupted = is_in_call && at != stub.start && result == INTERRUPTED;
        if is_interrupted && thread.has_own_mask.get() {
            mask = thread.own_mask.load(Ordering::Relaxed);
        }
        if info.signal == SIGSYS && !info.is_fault() {
            arrived = self.sift_sigsys(arrived, mask & bit(SIGSYS) != 0 || is_in_call && is_holding);
            if arrived.is_none() && !is_holding && (is_interrupted || at == stub.start) {
                if self.answer_with_pending() {
                    return;
                } else if at == stub.start {
                    // The call is repeated. It counts as not begun, so that the next signal interrupts it by its own action.
                    return self.frame.context.set(REG_RCX, 0);
                }
            }
        }
        if is_in_call {
            if is_holding && let Some(info) = arrived.take().filter(|info| info.signal != SIGSYS) {
                self.frame.info = info;
                postpone(self.frame);
            }
            let is_over = match at == stub.start {
                true if self.frame.context.get(REG_RCX) == 0 => false,
                true => self.abandon(is_holding.then(|| thread.held.get().info.signal), &info),
                false => self.end_piece(result),
            };
            if !is_over && arrived.is_none_or(|info| self.hold(info)) {
                return;
            }
            if !is_over {
                self.abandon(None, &Info::default());
            }
            self.deliver_held();
        }
        arrived.inspect(|info| self.deliver(info, mask));
    }

    /// The SIGSYS that the program is to handle now, after one has `arrived`, or a tick.
    fn sift_sigsys(&self, arrived: Option<Info>, is_blocked: bool) -> Option<Info> {
        if self.thread.actions().get(SIGSYS).is_ignored() {
            self.thread.discard_pending();
            return None;
        }
        if is_blocked {
            arrived.inspect(|info| self.thread.keep_pending(*info));
            return None;
        }
        arrived.or_else(|| self.thread.take_pending())
    }

    /// Ends a call that the kernel was about to restart. It has decided that by the action for the signal that has `arrived`, which
    /// is not the program's for SIGSYS, and not the one that counts if another was `held`. Returns `true`.
    fn abandon(&mut self, held: Option<c_int>, arrived: &Info) -> bool {
        let (call, done) = (self.thread.call.get(), self.thread.progress.get().done);
        let deciding = held.or((arrived.signal == SIGSYS).then_some(SIGSYS));
        let action = deciding.map(|signal| self.thread.actions().get(signal));
        // A sleep that was stopped and continued is resumed by another call, which a handler cancels.
        let was_resumed = self.frame.context.get(REG_RAX) as i64 == libc::SYS_restart_syscall;
        let fails = was_resumed || action.is_some_and(|action| action.is_handler() && !action.has(libc::SA_RESTART));
        match done {
            0 if fails && !always_restarts(&call) => self.return_to_program(INTERRUPTED),
            0 => self.undo_call(),
            _ => self.return_to_program(done as i64),
        }
        true
    }

    /// Holds a signal, unless the call must not begin with it blocked. Returns whether it does.
    fn hold(&mut self, info: Info) -> bool {
        let call = self.thread.call.get();
        let keeps_mask = matches!(call.number, libc::SYS_execve | libc::SYS_execveat | libc::SYS_rt_sigtimedwait);
        if keeps_mask || self.thread.has_own_mask.get() || info.signal == SIGSYS {
            return false;
        }
        let Some(timer) = start_timer(self.thread) else { return false };
        self.thread.held.set(Held { info, mask: self.frame.context.mask, timer });
        self.thread.stub.wants_result.set(1);
        self.frame.context.mask |= bit(info.signal);
        true
    }

    fn deliver_held(&mut self) {
        let Held { info, mask, timer } = self.thread.held.take();
        if info.signal != 0 {
            // SAFETY: the timer is this thread's.
            unsafe { system_call(libc::SYS_timer_delete, [timer as u64]) };
            self.frame.context.mask = mask;
            self.deliver(&info, self.thread.shown_mask(mask));
        }
    }
}

/// Whether the kernel restarts a call whatever the signal's action says.
fn always_restarts(call: &Call) -> bool {
    let operation = call.arguments[1] as c_int & libc::FUTEX_CMD_MASK;
    call.number == libc::SYS_futex
        && matches!(operation, libc::FUTEX_LOCK_PI | libc::FUTEX_LOCK_PI2 | libc::FUTEX_WAIT_REQUEUE_PI)
}
