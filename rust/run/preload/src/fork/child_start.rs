//! Makes `fork` return in the parent only when the child has joined the job.
//!
//! A child sleeps while it joins. A parent that waits until its child sleeps would mistake that for the child's first blocking call.

use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_SHARED, PROT_READ, PROT_WRITE};
use weft_run_protocol::Latch;
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES;

use crate::runtime::own_mappings;

/// The child may be stopped or killed before it has joined.
const PATIENCE: Duration = Duration::from_secs(1);

static PAGE: AtomicPtr<u8> = AtomicPtr::new(null_mut());

thread_local! {
    /// The latch of this thread's fork. If another thread forks before this one waits, it waits for that child instead.
    static LATCH: Cell<Option<&'static Latch>> = const { Cell::new(None) };
}

/// Called before a fork whose child will join, by one thread at a time.
pub fn expect() {
    let known = Some(PAGE.load(Ordering::Relaxed)).filter(|page| !page.is_null());
    let Some(page) = known.or_else(|| own_mappings::reserve(PAGE_BYTES)) else { return };
    PAGE.store(page, Ordering::Relaxed);
    let (protection, flags) = (PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_FIXED);
    // SAFETY: the address is reserved for this, and zeros are a latch. The page is new, so no earlier child shares it.
    let latch = unsafe {
        let at = own_mappings::mmap(page.cast(), PAGE_BYTES, protection, flags, -1, 0);
        (at != MAP_FAILED).then(|| &*at.cast::<Latch>())
    };
    LATCH.set(latch.inspect(|latch| latch.close()));
}

/// Called by the child.
pub fn report() {
    LATCH.take().inspect(|latch| latch.open());
}

/// Calls `fork`, and waits for the child if it is [expected](expect).
pub fn around(fork: impl FnOnce() -> libc::pid_t) -> libc::pid_t {
    LATCH.take();
    let child = fork();
    if let Some(latch) = LATCH.take().filter(|_| child > 0) {
        let began = clock::now();
        let rest = || PATIENCE.checked_sub(clock::since(began))?.try_into().ok();
        while rest().is_some_and(|rest| latch.wait(&rest)) {}
    }
    child
}
