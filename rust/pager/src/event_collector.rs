//! Lets the pager change the memory that it serves, although the kernel reports that as it does the program's changes.
//!
//! `madvise` and `mmap` wait until their event is read. The caller holds the locks that a fault loop would need for that, so a
//! thread without any lock collects the messages meanwhile, and the caller handles them afterwards.

use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use weft_page_io::spawn;
use weft_sys::lock::MutexExt;
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::uffd::{Halt, Message, Uffd, Why};

/// How long the thread waits for a message before it checks whether it is still needed.
const TICK: Duration = Duration::from_millis(10);
/// Most messages that one system call reads.
const MESSAGES_MAX: usize = 64;

/// Talks to the thread that collects messages.
#[derive(Debug, Default)]
pub(crate) struct EventCollector {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// `Some` while messages are collected. Each thread of the program adds one fault, or events that are as many as its calls.
    messages: Option<Vec<Message>>,
    is_stopped: bool,
}

impl EventCollector {
    /// Starts the thread.
    ///
    /// # Errors
    /// The kernel's.
    pub fn start(self: &Arc<Self>, uffd: Arc<Uffd>) -> io::Result<JoinHandle<()>> {
        let collector = Arc::clone(self);
        spawn("weft-events", move || {
            while collector.await_need() {
                let _ = wait_for(uffd.as_fd(), Interest::READ, TICK);
                if let Some(messages) = &mut collector.state.lock_unpoisoned().messages {
                    let _ = uffd.read::<MESSAGES_MAX>(|message| messages.push(message));
                }
            }
        })
    }

    /// Calls `change`, and returns the messages that were read meanwhile. No other thread may read the userfaultfd until they
    /// are handled.
    pub fn during<T>(&self, change: impl FnOnce() -> T) -> (T, Vec<Message>) {
        self.state.lock_unpoisoned().messages = Some(Vec::new());
        self.changed.notify_one();
        let result = change();
        (result, self.state.lock_unpoisoned().messages.take().unwrap_or_default())
    }

    /// During a change: returns when no thread waits for an event to be read.
    fn await_reported(&self, uffd: &Uffd) {
        // The thread is about to read the event.
        while matches!(uffd.protect(0, 0, false), Err(Halt { why: Why::Changing, .. })) {
            std::thread::yield_now();
        }
    }

    /// During a change: whether the program has moved or unmapped memory in this range since it began.
    pub fn has_seen_move(&self, uffd: &Uffd, range: Range<u64>) -> bool {
        self.await_reported(uffd);
        let overlaps = |start: u64, end: u64| start < range.end && range.start < end;
        self.state.lock_unpoisoned().messages.iter().flatten().any(|message| match *message {
            Message::Unmap { start, end } => overlaps(start, end),
            Message::Remap { from, len, .. } => overlaps(from, from + len),
            _ => false,
        })
    }

    /// During a change: the messages so far.
    pub fn seen(&self) -> Vec<Message> {
        self.state.lock_unpoisoned().messages.clone().unwrap_or_default()
    }

    /// Ends the thread.
    pub fn stop(&self) {
        self.state.lock_unpoisoned().is_stopped = true;
        self.changed.notify_one();
    }

    /// Returns `false` if the thread is to end.
    fn await_need(&self) -> bool {
        let is_idle = |state: &mut State| state.messages.is_none() && !state.is_stopped;
        let state = self.changed.wait_while(self.state.lock_unpoisoned(), is_idle);
        state.unwrap_or_else(PoisonError::into_inner).messages.is_some()
    }
}
