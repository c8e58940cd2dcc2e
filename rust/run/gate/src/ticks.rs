//! Ticks: the SIGSYS signals with which the gate interrupts a thread's call for its own purposes.

use std::ffi::c_int;

use libc::SIGSYS;

use crate::assembly::system_call;
use crate::frame::Info;
use crate::thread::Thread;

/// The timer repeats, because it may fire before the call has begun.
const FIRST_TICK_NS: u64 = 100_000;
const TICK_NS: u64 = 1_000_000;

/// Whether a signal comes from the timer of a held one, or from [`send_tick`]. It may arrive after it has served its purpose.
pub fn is_tick(thread: &Thread, info: &Info) -> bool {
    info.signal == SIGSYS && info.code == libc::SI_TIMER && info.details[1] == thread.stack_top()
}

/// Interrupts the calling thread, so that it looks for a [pending](crate::pending) SIGSYS.
pub fn send_tick(thread: &Thread) {
    let mut tick = Info::of_kernel(SIGSYS);
    (tick.code, tick.details[1]) = (libc::SI_TIMER, thread.stack_top());
    tick.send_again();
}

/// Starts a timer that sends SIGSYS to this thread. `None` if the user has too many signals pending.
pub fn start_timer(thread: &Thread) -> Option<c_int> {
    // SAFETY: the event consists of integers, and all three structures are live values.
    unsafe {
        let (mut event, mut timer): (libc::sigevent, c_int) = (std::mem::zeroed(), 0);
        event.sigev_value.sival_ptr = thread.stack_top() as *mut _;
        (event.sigev_signo, event.sigev_notify) = (SIGSYS, libc::SIGEV_THREAD_ID);
        event.sigev_notify_thread_id = system_call(libc::SYS_gettid, []) as c_int;
        let arguments = [libc::CLOCK_MONOTONIC as u64, &raw const event as u64, &raw mut timer as u64];
        let times = [0, TICK_NS, 0, FIRST_TICK_NS];
        (system_call(libc::SYS_timer_create, arguments) == 0).then(|| {
            system_call(libc::SYS_timer_settime, [timer as u64, 0, &raw const times as u64]);
            timer
        })
    }
}
