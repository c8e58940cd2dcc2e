//! Serves faults in the thread that touched the page, without a wake-up.
//!
//! The kernel raises SIGBUS in the thread instead of reporting the fault (`UFFD_FEATURE_SIGBUS`), and the signal's
//! handler fetches and installs the page. Slow faults become shorter, because no other thread has to get a CPU first, but
//! a system call that meets a missing page fails with `EFAULT`. So it is only for windows that a program reads by itself.
//!
//! * What may the handler do? It runs where the program touched the window, so the thread is not inside the allocator
//!   or any lock of the pager, and both may be used.
//! * What if the page is lost? It gets its mark, the touch is repeated, and the program ends as with other windows.
//! * What if more threads fault than there are servers? They wait for one.
//! * What if the signal is not ours? The handler that was there before gets it.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, TryLockError};

use weft_paging::PAGE_BYTES;
use weft_paging::faults::Fault;
use weft_sys::clock;
use weft_sys::fork::Process;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::signal;

use crate::error_messages::PagerError;
use crate::fault_loop::FaultLoop;
use crate::faults::window_faults::WindowFaults;
use crate::options::SERVERS;

type Server = FaultLoop<WindowFaults>;

/// Windows of one process that are served this way.
const WINDOWS_MAX: usize = 64;

/// One window. The table of them is static, so that the handler finds a window without a lock.
struct Entry {
    start: AtomicU64,
    /// 0 if the entry is free.
    end: AtomicU64,
    /// The process whose window it is. A forked child has the entry, but not the window.
    process: AtomicU64,
    servers: [Mutex<Option<Box<Server>>>; SERVERS],
}

static ENTRIES: [Entry; WINDOWS_MAX] = [const {
    Entry {
        start: AtomicU64::new(0),
        end: AtomicU64::new(0),
        process: AtomicU64::new(0),
        servers: [const { Mutex::new(None) }; SERVERS],
    }
}; WINDOWS_MAX];

/// Held while a window is added.
static ADDING: Mutex<()> = Mutex::new(());

/// Serves the faults of one window until it is dropped.
pub(crate) struct InlineFaults(&'static Entry);

impl InlineFaults {
    /// Serves faults on `span` with these servers.
    ///
    /// # Errors
    /// Too many windows are served this way, or the signal's handler cannot be set.
    pub fn serve(span: Span, servers: [Box<Server>; SERVERS]) -> Result<Self, PagerError> {
        let _adding = ADDING.lock_unpoisoned();
        let process = Process::this().number();
        let is_free =
            |entry: &&Entry| entry.end.load(Ordering::Acquire) == 0 || entry.process.load(Ordering::Acquire) != process;
        let entry = ENTRIES.iter().find(is_free).ok_or_else(|| PagerError::NotSupported {
            detail: format!("{WINDOWS_MAX} windows of this process already have their faults served inline"),
        })?;
        signal::on_missing_memory(resolve).map_err(PagerError::system("handle SIGBUS"))?;
        for (slot, server) in entry.servers.iter().zip(servers) {
            // In a forked child, a server of the parent may be locked for ever; then there is one less. The others are
            // forgotten, because ending their connections here would end them for the parent too.
            if let Ok(mut slot) = slot.try_lock() {
                std::mem::forget(slot.replace(server));
            }
        }
        entry.start.store(span.base() as u64, Ordering::Release);
        entry.process.store(process, Ordering::Release);
        entry.end.store(span.base() as u64 + span.len() as u64, Ordering::Release);
        Ok(Self(entry))
    }
}

impl Drop for InlineFaults {
    fn drop(&mut self) {
        if self.0.process.load(Ordering::Acquire) != Process::this().number() {
            return;
        }
        let servers: Vec<_> = self.0.servers.iter().map(|slot| slot.lock_unpoisoned().take()).collect();
        self.0.end.store(0, Ordering::Release);
        drop(servers);
    }
}

/// Serves the touch of an address; returns `false` if it belongs to no window here. The touch is repeated afterwards.
fn resolve(address: u64) -> bool {
    let process = Process::this().number();
    let is_hit = |entry: &&Entry| {
        (entry.start.load(Ordering::Acquire)..entry.end.load(Ordering::Acquire)).contains(&address)
            && entry.process.load(Ordering::Acquire) == process
    };
    let Some(entry) = ENTRIES.iter().find(is_hit) else { return false };
    // Each thread keeps to one server if it can, whose connections are then warm.
    let preferred = number_of_thread();
    loop {
        for turn in 0..SERVERS {
            match entry.servers[(preferred + turn) % SERVERS].try_lock() {
                Ok(mut server) => {
                    let Some(server) = server.as_mut() else { return false };
                    return serve(server, address);
                }
                Err(TryLockError::WouldBlock) => {}
                Err(TryLockError::Poisoned(_)) => return false,
            }
        }
        std::thread::yield_now();
    }
}

/// Returns `false` if the page is lost, or no longer part of the window.
fn serve(server: &mut Server, address: u64) -> bool {
    let target = &server.memory().target;
    let Some(page) = target.addresses().offset_at(address).map(|offset| offset / PAGE_BYTES) else { return false };
    let fault = Fault { page, write: false, thread: number_of_thread() as u32, since: clock::now() };
    target.lost().first_in(page, page + 1).is_none() && server.resolve(fault).is_ok()
}

/// The number of this thread among those that were served, without a system call.
fn number_of_thread() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static NUMBER: usize = THREADS.fetch_add(1, Ordering::Relaxed));
    NUMBER.with(|number| *number)
}
