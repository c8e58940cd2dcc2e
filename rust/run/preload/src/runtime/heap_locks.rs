//! Locks the program's heap for a fork, where the C library would lock its own: after the program's fork handlers, which may
//! allocate, and after the list of streams, whose holder may wait for the heap.

use std::cell::Cell;
use std::sync::OnceLock;

/// jemalloc's fork handlers.
pub struct Handlers {
    pub lock: unsafe extern "C" fn(),
    pub unlock: unsafe extern "C" fn(),
    pub reset: unsafe extern "C" fn(),
}

/// Set when jemalloc starts.
pub static HANDLERS: OnceLock<Handlers> = OnceLock::new();

thread_local! {
    /// Whether this thread may hold a lock of the heap.
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

unsafe extern "C" {
    fn _IO_list_lock();
    fn _IO_list_unlock();
    fn _IO_list_resetlock();
}

/// Makes a call of jemalloc.
#[inline]
pub fn inside<T>(call: impl FnOnce() -> T) -> T {
    IS_INSIDE.with(|is_inside| {
        let before = is_inside.replace(true);
        let result = call();
        is_inside.set(before);
        result
    })
}

/// The list of streams and the heap, locked by the thread that forks.
#[must_use]
pub struct HeapLocks(Option<&'static Handlers>);

impl HeapLocks {
    /// A signal handler that has interrupted an allocation forks without the heap's locks, as it can with the C library's heap.
    pub fn take() -> Self {
        // SAFETY: the thread that has this lock can take it again.
        unsafe { _IO_list_lock() };
        let handlers = HANDLERS.get().filter(|_| !IS_INSIDE.replace(true));
        // SAFETY: this thread holds no lock of the heap.
        Self(handlers.inspect(|it| unsafe { (it.lock)() }))
    }

    pub fn release_in_parent(self) {
        self.release(|it| it.unlock, _IO_list_unlock);
    }

    pub fn release_in_child(self) {
        self.release(|it| it.reset, _IO_list_resetlock);
    }

    fn release(self, heap: fn(&Handlers) -> unsafe extern "C" fn(), streams: unsafe extern "C" fn()) {
        // SAFETY: this thread has taken these locks.
        unsafe {
            if let Some(handlers) = self.0 {
                heap(handlers)();
                IS_INSIDE.set(false);
            }
            streams();
        }
    }
}
