//! Keeps a window's userfaultfd open if the program closes files that it does not know, as some daemons do.
//!
//! The kernel forgets a window when the last descriptor of its userfaultfd is closed, and its missing pages then read as
//! zeros. A thread with a descriptor of its own prevents that. The fault threads cannot serve the window any more, but
//! its pages that are here can still be used. So the process ends only when a page is missing.

use std::os::fd::{AsFd, AsRawFd};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use weft_page_io::spawn;
use weft_sys::files;
use weft_sys::uffd::Uffd;

use crate::error_messages::PagerError;

/// How often it is checked whether the window is being closed.
const TICK: Duration = Duration::from_millis(20);

const KEEPS: u8 = 0;
/// A fault thread has found its files closed.
const WATCHES: u8 = 1;
/// A thread of the program waits for a missing page.
const FAULT: u8 = 2;
const ENDS: u8 = 3;

/// Talks to the thread that keeps a userfaultfd open.
#[derive(Debug, Default)]
pub(crate) struct Keeper {
    state: AtomicU8,
    thread: OnceLock<Thread>,
}

impl Keeper {
    /// Starts the thread, and returns once the program can no longer close `uffd` for it.
    ///
    /// # Errors
    /// The thread could not be started.
    pub fn start(self: &Arc<Self>, uffd: &Uffd) -> Result<JoinHandle<()>, PagerError> {
        let kept = uffd.as_fd().as_raw_fd();
        let keeper = Arc::clone(self);
        let (ready, is_ready) = std::sync::mpsc::channel::<()>();
        let thread = spawn("weft-keeper", move || {
            let Ok(file) = files::keep_only(kept) else { return };
            drop(ready);
            loop {
                match keeper.state.load(Ordering::Acquire) {
                    ENDS => return,
                    WATCHES if file.is_readable(TICK) => keeper.change(WATCHES, FAULT),
                    WATCHES => {}
                    _ => std::thread::park(),
                }
            }
        })
        .map_err(PagerError::no_thread)?;
        let _ = self.thread.set(thread.thread().clone());
        // Returns when the thread drops its end.
        let _ = is_ready.recv();
        Ok(thread)
    }

    /// For a fault thread whose files are closed: returns `true` when a thread of the program waits for a missing page,
    /// and `false` when the window is being closed.
    pub fn await_fault(&self, stopped: impl Fn() -> bool) -> bool {
        self.change(KEEPS, WATCHES);
        while !stopped() {
            if self.state.load(Ordering::Acquire) == FAULT {
                return true;
            }
            std::thread::sleep(TICK);
        }
        false
    }

    /// Ends the thread.
    pub fn end(&self) {
        self.state.store(ENDS, Ordering::Release);
        self.wake();
    }

    fn change(&self, from: u8, to: u8) {
        if self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }
}
