//! A guest that is served: its threads, and what may be asked of it.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;

use weft_page_io::spawn;
use weft_pager::{FaultLoop, LocalBudget, LoopOptions, Options, PagerError, fitting_limit};
use weft_paging::faults::Limits;
use weft_sys::lock::MutexExt;
use weft_sys::memory::PAGE_BYTES;
use weft_sys::memory_left_for_others;
use weft_sys::readiness::Waker;

use crate::counts::{Counters, Counts};
use crate::guest_faults::GuestFaults;
use crate::guest_memory::{Content, GuestMemory, Part};
use crate::home::Home;
use crate::lender_deadline::{ATTEMPT_PAUSE, HOME_DEADLINE};
use crate::page_installation::{Outgoing, Served};
use crate::page_states::Table;

/// The least that a guest needs here: a processor touches several pages for one instruction, and all of them must fit.
pub const LOCAL_BYTES_MIN: u64 = 8 << 20;

/// A guest whose memory is served.
pub struct Guest {
    served: Arc<Served>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Guest {
    /// Serves the memory behind `uffd`, which a VMM has registered and sent. `memfd` is the file behind that memory;
    /// without one, pages can be fetched and cannot be evicted. At most `local_bytes` are kept here.
    ///
    /// # Errors
    /// `InvalidInput` if the VMM has sent something else.
    pub fn serve(
        home: Box<dyn Home>,
        home_bytes: u64,
        uffd: OwnedFd,
        memfd: Option<OwnedFd>,
        parts: Vec<Part>,
        local_bytes: u64,
        content: Content,
    ) -> io::Result<Self> {
        let memory = GuestMemory::take(uffd, memfd, parts, home_bytes, content)?;
        let limit = local_bytes.max(LOCAL_BYTES_MIN) / PAGE_BYTES as u64;
        let (options, waker) = (Options::default(), Arc::new(Waker::new()?));
        options.check().map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let served = Arc::new(Served {
            table: Mutex::new(Table::new(memory.end(), content != Content::Zeros)),
            memory,
            home,
            outgoing: Mutex::new(Outgoing::new()),
            wanted_bytes: AtomicU64::new(limit * PAGE_BYTES as u64),
            limit: AtomicU64::new(limit),
            counters: Counters::default(),
            waker: Arc::clone(&waker),
            short: Condvar::new(),
            is_stuck: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
            trouble: Mutex::default(),
        });
        let limits = Limits { deadline: HOME_DEADLINE, retry_pause: Some(ATTEMPT_PAUSE), ..options.limits() };
        let options = LoopOptions { limits, spin: options.spin, follows: false, waker, dialers: None };
        let mut fault_loop = FaultLoop::new(GuestFaults::new(Arc::clone(&served)), served.home.channel(), options)?;
        let (resolving, evicting) = (Arc::clone(&served), Arc::clone(&served));
        let resolve = move || {
            while !resolving.stopped() {
                if let Err(error) = fault_loop.turn(None) {
                    return resolving.fail(format!("its faults cannot be read: {error}"));
                }
            }
        };
        let guest = Self { served, threads: Mutex::default() };
        guest.start("weft-guest", resolve)?;
        guest.start("weft-guest-evict", move || evicting.evict())?;
        Ok(guest)
    }

    fn start(&self, name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
        self.threads.lock_unpoisoned().push(spawn(name, body).map_err(io::Error::other)?);
        Ok(())
    }

    /// Changes how much of the guest's memory may be here, and returns once no more is, or nothing more can be evicted.
    pub fn set_local(&self, bytes: u64) {
        self.served.wanted_bytes.store(bytes.max(LOCAL_BYTES_MIN), Ordering::Release);
        self.follow_machine();
    }

    /// Makes room when other programs of this machine need its memory, and uses it again when they do not. To be called
    /// about once a second.
    pub fn follow_machine(&self) {
        let served = &self.served;
        let wanted = served.wanted_bytes.load(Ordering::Acquire);
        let here = served.table.lock_unpoisoned().here() * PAGE_BYTES as u64;
        let fitting = memory_left_for_others::memory(Path::new("/"))
            .and_then(|memory| fitting_limit(LocalBudget::Bytes(wanted), u64::MAX, here, 0, memory));
        served.limit.store(fitting.unwrap_or(wanted) / PAGE_BYTES as u64, Ordering::Release);
        served.make_room();
        served.evict_if_short(&served.table.lock_unpoisoned());
        served.waker.wake();
    }

    /// Sends home what the guest has changed, while it goes on. Returns the number of bytes. After a call while the guest
    /// is paused, all of its memory is home.
    ///
    /// # Errors
    /// The home did not take pages, or pages of this guest cannot be evicted.
    pub fn send_written(&self) -> Result<u64, PagerError> {
        if !self.served.memory.can_evict() {
            let detail = "the VMM shares no memfd of the guest memory, so pages cannot be evicted".to_owned();
            return Err(PagerError::NotSupported { detail });
        }
        Ok(self.served.send_written()? * PAGE_BYTES as u64)
    }

    /// What happened to the guest's pages.
    pub fn counts(&self) -> Counts {
        let here = self.served.table.lock_unpoisoned().here();
        self.served.counters.read(here, self.served.limit.load(Ordering::Relaxed))
    }

    /// Why the guest cannot go on; `None` as long as it can.
    pub fn trouble(&self) -> Option<String> {
        self.served.trouble.lock_unpoisoned().clone()
    }

    /// Ends the service. Threads of the VMM that miss a page wait from then on, and never read zeros instead, as long as
    /// the VMM holds its userfaultfd.
    pub fn stop(&self) {
        self.served.stopping.store(true, Ordering::Release);
        self.served.waker.wake();
        // Under the lock, so that the evictor is not between its check and its wait.
        let table = self.served.table.lock_unpoisoned();
        self.served.short.notify_all();
        drop(table);
        for thread in std::mem::take(&mut *self.threads.lock_unpoisoned()) {
            // A panicking thread has already aborted the process.
            let _ = thread.join();
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        self.stop();
    }
}
