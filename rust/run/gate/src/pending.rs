//! Keeps a SIGSYS pending while the program blocks it. The kernel cannot, because the gate's traps need that signal unblocked.
//!
//! As in the kernel, one that was sent to the thread can be pending, and one for the process. The process exits where only
//! the kernel could pass the signal on: to another thread, to a `signalfd`, or to the next program.

use std::sync::atomic::{AtomicBool, Ordering};

use libc::{REG_RIP, SI_TKILL, SIGSYS};

use crate::assembly;
use crate::delivery::Visit;
use crate::frame::{INTERRUPTED, Info};
use crate::hooks;
use crate::thread::Thread;
use crate::ticks;

const FOR_PROCESS: usize = 1;

static HAS_SIGNALFD: AtomicBool = AtomicBool::new(false);

impl Thread {
    pub fn keep_pending(&self, info: Info) {
        let is_for_process = info.code != SI_TKILL;
        let has_siblings = || Self::running().filter(|other| other.is_led_by(self.leader())).nth(1).is_some();
        if is_for_process && self.shown_mask(0) != 0 && has_siblings() {
            refuse("another thread");
        }
        let slot = &self.pending[usize::from(is_for_process)];
        if slot.get().signal == 0 {
            slot.set(info);
        }
        if HAS_SIGNALFD.load(Ordering::Relaxed) {
            refuse("a signalfd");
        }
    }

    pub fn take_pending(&self) -> Option<Info> {
        self.pending.iter().map(|slot| slot.take()).find(|info| info.signal != 0)
    }

    pub fn has_pending(&self) -> bool {
        self.pending.iter().any(|slot| slot.get().signal != 0)
    }

    /// The program asks for a `signalfd` that includes SIGSYS.
    pub fn note_signalfd(&self) {
        HAS_SIGNALFD.store(true, Ordering::Relaxed);
        self.has_pending().then(|| refuse("a signalfd"));
    }

    pub fn note_new_thread(&self) {
        (self.pending[FOR_PROCESS].get().signal != 0).then(|| refuse("another thread"));
    }
}

fn refuse(receiver: &str) {
    hooks::stop(format_args!(
        "it has received SIGSYS while it blocks that signal, which the gate cannot pass to {receiver}"
    ));
}

impl Visit<'_> {
    /// Ends the call in progress if it waits for the pending SIGSYS. Returns whether it has.
    pub fn answer_with_pending(&mut self) -> bool {
        let thread = self.thread;
        if !thread.has_pending() {
            return false;
        }
        let call = thread.call.get();
        if matches!(call.number, libc::SYS_execve | libc::SYS_execveat) {
            refuse("the next program");
        }
        let Some(info) = thread.awaits_sigsys.get().then(|| thread.take_pending()).flatten() else { return false };
        if call.number == libc::SYS_rt_sigtimedwait {
            let written = if call.arguments[1] == 0 { Ok(()) } else { self.memory.write(call.arguments[1], &info) };
            self.return_to_program(written.err().unwrap_or(SIGSYS.into()));
        } else {
            self.return_to_program(INTERRUPTED);
            self.deliver(&info, thread.own_mask.load(Ordering::Relaxed));
        }
        true
    }

    /// If the thread returns to the program and no longer blocks SIGSYS, a tick has a pending one delivered next. The signal itself
    /// is not sent again, because the kernel could merge it with an earlier tick.
    pub fn release_pending(&self) {
        if self.thread.has_pending()
            && self.thread.shown_mask(0) == 0
            && !assembly::stub().contains(&self.frame.context.get(REG_RIP))
        {
            ticks::send_tick(self.thread);
        }
    }
}
