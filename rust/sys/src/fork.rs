//! Detects that an object is used in a forked child of the process that created it.
//!
//! A child made by `fork` has its parent's memory and descriptors but none of its threads. Waiting for such a thread
//! would last for ever, and shutting down a socket would also shut it down for the parent. So an object with threads or
//! sockets records its process, and checks it before each operation. The check is a single load: getting the process id
//! would take a system call, on paths that take a fifth of a microsecond. Children made without the C library (`clone`
//! directly, `vfork`) are not detected; they do not run our code.

use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

/// How often this line of processes has forked; a child has one more than its parent.
static FORKS: AtomicU64 = AtomicU64::new(0);
static WATCHING: Once = Once::new();

extern "C" fn in_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// Identifies one process in a line of forks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(u64);

impl Process {
    /// The current process. Children created from now on can be told apart from it.
    pub fn this() -> Self {
        WATCHING.call_once(|| {
            // SAFETY: the handler is a function of this library that only adds to an atomic, which a child may do; the
            // C library forgets it when this library is unloaded. If memory is too short to register it, forks are not
            // detected.
            let _ = unsafe { libc::pthread_atfork(None, None, Some(in_child)) };
        });
        Self(FORKS.load(Ordering::Relaxed))
    }

    /// How often its line of processes had forked, for those who keep it in an atomic. Two children of one parent have
    /// the same number, but share no memory.
    pub fn number(self) -> u64 {
        self.0
    }

    /// Whether it is the current process.
    pub fn is_this(self) -> bool {
        self.0 == FORKS.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forked_child_is_another_process() {
        let here = Process::this();
        // SAFETY: the child only loads a value and calls `_exit`, which a child of a process with threads may do.
        let child = unsafe { libc::fork() };
        if child == 0 {
            // SAFETY: as above.
            unsafe { libc::_exit(i32::from(here.is_this())) };
        }
        let mut status = -1;
        // SAFETY: `status` has space for what is written, and the child belongs to this process.
        assert_eq!(unsafe { libc::waitpid(child, &raw mut status, 0) }, child);
        assert_eq!((status, here.is_this(), Process::this() == here), (0, true, true));
    }
}
