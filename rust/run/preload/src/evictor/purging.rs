//! Returns the memory that an idle program has freed. jemalloc does that only while the program allocates.

use std::ptr::null_mut;
use std::sync::Arc;
use std::time::Duration;

use crate::runtime::releasing_calls;
use crate::runtime::threads::{Promise, Stack, Thread};

/// Freed memory can stay for two periods longer than the heap keeps it, and live pages are evicted in its place.
const PERIOD: Duration = Duration::from_millis(200);

/// A thread apart from the eviction thread, because it waits for locks of the heap, whose holders may wait for an
/// eviction.
pub struct Purger {
    thread: Option<Thread>,
    stop: Arc<Promise<()>>,
}

impl Purger {
    /// At the limit of threads, freed memory only stays longer.
    pub fn start(stack: Stack) -> Self {
        let stop = Promise::new();
        let stopped = Arc::clone(&stop);
        let purge = move || {
            while stopped.take(PERIOD).is_none() {
                if !releasing_calls::would_bypass_hooks() {
                    // SAFETY: this option takes no value. 4096 stands for all arenas.
                    unsafe {
                        tikv_jemalloc_sys::mallctl(c"arena.4096.decay".as_ptr(), null_mut(), null_mut(), null_mut(), 0)
                    };
                }
            }
        };
        Self { thread: Thread::start(c"weft-purge", stack, purge).ok(), stop }
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.stop.set(());
        self.thread.take().into_iter().for_each(Thread::join);
    }
}
