//! Keeps a SIGSYS pending while the program blocks it. The kernel cannot, because the gate's traps need that signal unblocked.
//!
//! As in the kernel, each thread has room for one, and so has the process.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use libc::{REG_RIP, SI_TKILL, SIGSYS};

use crate::assembly;
use crate::delivery::Visit;
use crate::frame::{Call, INTERRUPTED, Info, bit};
use crate::hooks;
use crate::thread::Thread;
use crate::ticks;

/// Few programs ever receive SIGSYS, and the others need not look for one.
static HAS_KEPT: AtomicBool = AtomicBool::new(false);
static HAS_SIGNALFD: AtomicBool = AtomicBool::new(false);

/// Makes it pending. One for the process goes to another thread if that accepts it.
pub fn keep(thread: &Thread, info: Info) {
    HAS_KEPT.store(true, SeqCst);
    if HAS_SIGNALFD.load(SeqCst) {
        refuse_signalfd();
    }
    let is_for_thread = info.code == SI_TKILL;
    let place = if is_for_thread { &thread.pending } else { &thread.leader().pending_for_process };
    place.with(|kept| *kept = if kept.signal == 0 { info } else { *kept });
    let accepts = |other: &&Thread| other.awaits_sigsys.load(SeqCst) || !other.blocks(SIGSYS);
    if !is_for_thread && let Some(other) = siblings(thread).filter(|it| !std::ptr::eq(*it, thread)).find(accepts) {
        ticks::send_tick(other);
    }
}

/// Removes the one that this thread would receive next.
pub fn take(thread: &Thread) -> Option<Info> {
    let places = HAS_KEPT.load(SeqCst).then(|| [&thread.pending, &thread.leader().pending_for_process])?;
    places.into_iter().map(|place| place.with(std::mem::take)).find(|info| info.signal != 0)
}

pub fn exists(thread: &Thread) -> bool {
    HAS_KEPT.load(SeqCst)
        && [&thread.pending, &thread.leader().pending_for_process].iter().any(|it| it.with(|info| info.signal != 0))
}

/// The program has begun to ignore SIGSYS.
pub fn discard_all(thread: &Thread) {
    siblings(thread).for_each(|other| while take(other).is_some() {});
}

/// The program asks for a `signalfd` that includes SIGSYS. Only the kernel could answer its reads.
pub fn note_signalfd(thread: &Thread) {
    HAS_SIGNALFD.store(true, SeqCst);
    if exists(thread) {
        refuse_signalfd();
    }
}

fn refuse_signalfd() {
    hooks::stop(format_args!("it has received SIGSYS, which the gate cannot pass to its signalfd"));
}

fn siblings(thread: &Thread) -> impl Iterator<Item = &'static Thread> {
    Thread::running().filter(|other| other.is_led_by(thread.leader()))
}

impl Visit<'_> {
    /// Ends a call that would wait for the pending SIGSYS. Returns whether it has.
    pub fn answer_with_pending(&mut self, call: &Call) -> bool {
        let thread = self.thread;
        if matches!(call.number, libc::SYS_execve | libc::SYS_execveat) && exists(thread) {
            hooks::stop(format_args!(
                "it starts another program while SIGSYS is pending, which the gate cannot pass on"
            ));
        }
        let Some(info) = thread.awaits_sigsys.load(SeqCst).then(|| take(thread)).flatten() else { return false };
        if call.number == libc::SYS_rt_sigtimedwait {
            let written = if call.arguments[1] == 0 { Ok(()) } else { self.memory.write(call.arguments[1], &info) };
            self.return_to_program(written.err().unwrap_or(SIGSYS.into()));
        } else if thread.actions().get(SIGSYS).is_ignored() {
            return false;
        } else {
            self.return_to_program(INTERRUPTED);
            self.deliver(&info, thread.own_mask.load(SeqCst));
        }
        true
    }

    /// If the thread returns to the program and no longer blocks SIGSYS, a pending one arrives next.
    pub fn release_pending(&self) {
        let is_due = HAS_KEPT.load(SeqCst)
            && self.thread.shown_mask(0) & bit(SIGSYS) == 0
            && !assembly::stub().contains(&self.frame.context.get(REG_RIP));
        is_due.then(|| take(self.thread)).flatten().inspect(Info::send_again);
    }
}
