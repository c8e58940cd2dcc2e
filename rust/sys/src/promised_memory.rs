//! Memory that this process has promised to others, and that the kernel has not allocated yet.
//!
//! Allocating a gibibyte takes about a second, which a borrower should not wait for. So a [`Promise`] is checked against
//! the available memory at once, and a thread backs it afterwards, one step at a time. Until then, the missing bytes
//! count as used: see [`promised_bytes`].
//!
//! What if a page is written before the thread gets there? The kernel allocates it in the page fault, which cannot fail
//! unless the kernel [is strict](can_promise). What if programs take the memory meanwhile? The thread pauses, and the
//! caller keeps the promise on the disk instead. The process never holds more than if it had allocated everything first.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::lock::MutexExt;
use crate::memory::{CHECK_BYTES, Span, kernel_page_bytes};
use crate::memory_left_for_others::{Memory, memory};

/// What is backed in one call. Other threads that map or unmap memory wait for that long: about half a millisecond.
const STEP_BYTES: usize = 512 << 10;
/// How long the thread pauses while memory is short. No writer waits for it.
const PAUSE: Duration = Duration::from_millis(200);

static OPEN: Mutex<Open> = Mutex::new(Open { promises: VecDeque::new(), has_thread: false });

/// The promises that are not completely backed, each with its memfd. They take turns.
struct Open {
    promises: VecDeque<(Arc<Progress>, OwnedFd)>,
    has_thread: bool,
}

#[derive(Debug)]
struct Progress {
    /// All that was promised at first: the start of a memfd's mapping.
    span: Span,
    /// The size of the rest of the memfd, which was backed from the start.
    rest_bytes: usize,
    /// The part that is still promised ends here.
    end: AtomicUsize,
    /// Every page before this offset is backed. Later ones are, if they were written.
    backed: AtomicUsize,
    /// Whether another process has allocated most of it, so that a step only maps pages.
    is_inherited: bool,
    /// Held during a step, so that the span stays mapped.
    stepping: Mutex<()>,
}

/// The promise to back the start of a memfd. It must be dropped before that is unmapped.
#[derive(Debug)]
pub(crate) struct Promise(Arc<Progress>);

/// Whether promises can be kept. With `vm.overcommit_memory=2`, a fault on a hole in a memfd may raise SIGBUS.
pub fn can_promise() -> bool {
    std::fs::read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.trim() != "2")
}

/// The bytes that this process has promised, and that the kernel still counts as available.
pub fn promised_bytes() -> u64 {
    OPEN.lock_unpoisoned().promises.iter().map(|(progress, memfd)| progress.missing_bytes(memfd) as u64).sum()
}

/// About how much inherited memory is allocated and not mapped yet, and so missing from this process's resident size.
pub fn unmapped_bytes() -> u64 {
    let unmapped = |(progress, memfd): &(Arc<Progress>, OwnedFd)| {
        let rest = progress.end.load(Ordering::Relaxed).saturating_sub(progress.backed.load(Ordering::Relaxed));
        rest.saturating_sub(progress.missing_bytes(memfd)) as u64
    };
    OPEN.lock_unpoisoned().promises.iter().filter(|(progress, _)| progress.is_inherited).map(unmapped).sum()
}

/// The memory that this process may use, without what it has promised; `None` if the kernel does not say.
pub fn unpromised_memory() -> Option<Memory> {
    // In this order, pages that are backed between the two readings count twice instead of not at all.
    let promised = promised_bytes();
    memory(Path::new("/")).map(|memory| Memory { available: memory.available.saturating_sub(promised), ..memory })
}

impl Promise {
    /// Promises `span`, the start of `memfd`. The caller has checked that the machine has that much memory.
    ///
    /// # Errors
    /// Out of threads.
    pub fn new(span: Span, memfd: OwnedFd, rest_bytes: usize) -> io::Result<Self> {
        Self::open(span, span.len(), memfd, rest_bytes, false)
    }

    /// The same for the memfd of another process, up to `end`.
    pub fn inherited(span: Span, end: usize, memfd: OwnedFd, rest_bytes: usize) -> io::Result<Self> {
        Self::open(span, end, memfd, rest_bytes, true)
    }

    fn open(span: Span, end: usize, memfd: OwnedFd, rest_bytes: usize, is_inherited: bool) -> io::Result<Self> {
        let (end, backed) = (end.into(), 0.into());
        let progress = Arc::new(Progress { span, rest_bytes, end, backed, is_inherited, stepping: Mutex::default() });
        let mut open = OPEN.lock_unpoisoned();
        if !open.has_thread {
            std::thread::Builder::new().name("weft-back".to_owned()).spawn(back_all)?;
            open.has_thread = true;
        }
        open.promises.push_back((Arc::clone(&progress), memfd));
        Ok(Self(progress))
    }

    /// Moves the end of the promised part. If it grows, the caller has backed the difference.
    pub fn set_end(&self, end: usize) {
        self.0.end.store(end, Ordering::Relaxed);
    }

    /// The bytes that are not backed yet.
    pub fn missing_bytes(&self) -> usize {
        let open = OPEN.lock_unpoisoned();
        let own = open.promises.iter().find(|(progress, _)| Arc::ptr_eq(progress, &self.0));
        own.map_or(0, |(progress, memfd)| progress.missing_bytes(memfd))
    }

    /// Backs the promised pages of a range now, without waiting for the thread.
    pub fn back(&self, offset: usize, len: usize) {
        let start = offset.max(self.0.backed.load(Ordering::Relaxed));
        let end = self.0.end.load(Ordering::Relaxed).min(offset + len);
        if start < end {
            let start = start - start % kernel_page_bytes();
            let part = self.0.span.part(start, end - start).expect("inside the promise");
            // In a full cgroup whose OOM killer is off, a system call fails, while a fault waits for memory.
            part.allocate().unwrap_or_else(|_| part.touch());
        }
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        self.set_end(0);
        OPEN.lock_unpoisoned().promises.retain(|(progress, _)| !Arc::ptr_eq(progress, &self.0));
        drop(self.0.stepping.lock_unpoisoned());
    }
}

impl Progress {
    /// Asks the kernel, because writers, other processes and devices allocate pages too.
    fn missing_bytes(&self, memfd: &OwnedFd) -> usize {
        let allocated = rustix::fs::fstat(memfd).map_or(0, |file| file.st_blocks as usize * 512);
        (self.end.load(Ordering::Relaxed) + self.rest_bytes).saturating_sub(allocated)
    }

    fn is_backed(&self) -> bool {
        self.backed.load(Ordering::Relaxed) >= self.end.load(Ordering::Relaxed)
    }

    /// Backs the next part. If that spills meanwhile, a few pages of the file are mapped instead, which does no harm.
    fn step(&self) -> io::Result<()> {
        let _stepping = self.stepping.lock_unpoisoned();
        let start = self.backed.load(Ordering::Relaxed);
        let len = self.end.load(Ordering::Relaxed).saturating_sub(start).min(STEP_BYTES);
        if len > 0 {
            self.span.part(start, len).expect("inside the promise").allocate()?;
            self.backed.store(start + len, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// The promise whose turn it is. `None` tells the thread to exit.
fn next_turn() -> Option<Arc<Progress>> {
    let mut open = OPEN.lock_unpoisoned();
    while let Some((progress, memfd)) = open.promises.pop_front() {
        if !progress.is_backed() {
            open.promises.push_back((Arc::clone(&progress), memfd));
            return Some(progress);
        }
        // What returns from the disk later is backed too.
        progress.backed.store(usize::MAX, Ordering::Relaxed);
    }
    open.has_thread = false;
    None
}

/// Backs promises while the machine has memory for all of them.
fn back_all() {
    let mut allowed_steps = 0;
    while let Some(progress) = next_turn() {
        if allowed_steps == 0 && unpromised_memory().is_none_or(|memory| memory.available > 0) {
            allowed_steps = CHECK_BYTES / STEP_BYTES;
        }
        if allowed_steps > 0 && progress.step().is_ok() {
            allowed_steps -= 1;
        } else {
            allowed_steps = 0;
            std::thread::sleep(PAUSE);
        }
    }
}
