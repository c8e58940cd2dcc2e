//! Makes `fork` return in the parent when the child has joined the job, and then in the child.
//!
//! A child sleeps while it joins. A parent that waits until its child sleeps would mistake that for the child's first blocking call.
//! Nor may the child get ahead: natively the parent continues first, and scripts rely on that.

use std::cell::Cell;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};
use std::time::Duration;

use libc::{MAP_ANONYMOUS, MAP_FAILED, MAP_FIXED, MAP_SHARED, PROT_READ, PROT_WRITE};
use weft_run_protocol::Latch;
use weft_sys::clock;
use weft_sys::memory::PAGE_BYTES;

use crate::runtime::own_mappings;
use crate::set_errno;

/// The child may be stopped or killed before it has joined.
const PARENT_TIMEOUT: Duration = Duration::from_secs(1);
/// So may the parent. The child must not sleep meanwhile, so it yields.
const CHILD_TIMEOUT: Duration = Duration::from_millis(50);

/// Shared by a parent and its child. All zeros is a valid value.
struct Meeting {
    has_joined: Latch,
    has_parent_resumed: AtomicBool,
}

/// A page for each of the forks in progress, and which of them are in use. Further forks do not wait.
static PAGES: AtomicPtr<u8> = AtomicPtr::new(null_mut());
static USED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static MEETING: Cell<Option<&'static Meeting>> = const { Cell::new(None) };
}

/// Calls `fork`, whose child will join the job.
pub fn around(fork: impl FnOnce() -> libc::pid_t) -> libc::pid_t {
    let take_first = |used: u64| used.checked_add(1).map(|next| used | next);
    let Ok(index) = USED.try_update(Ordering::Acquire, Ordering::Relaxed, take_first).map(u64::trailing_ones) else {
        return fork();
    };
    let error = std::io::Error::last_os_error();
    let meeting = map(index).inspect(|meeting| meeting.has_joined.close());
    set_errno(error.raw_os_error().unwrap_or(0));
    let outer = MEETING.replace(meeting);
    let child = fork();
    MEETING.set(outer);
    if let Some(meeting) = meeting.filter(|_| child > 0) {
        let began = clock::now();
        let rest = || PARENT_TIMEOUT.checked_sub(clock::since(began))?.try_into().ok();
        while rest().is_some_and(|rest| meeting.has_joined.wait(&rest)) {}
        meeting.has_parent_resumed.store(true, Ordering::Relaxed);
    }
    // A child has no other thread.
    USED.fetch_and(if child == 0 { 0 } else { !(1 << index) }, Ordering::Release);
    child
}

/// Maps a new page, so that no earlier child shares it.
fn map(index: u32) -> Option<&'static Meeting> {
    if PAGES.load(Ordering::Relaxed).is_null() {
        let pages = own_mappings::reserve(u64::BITS as usize * PAGE_BYTES)?;
        let _ = PAGES.compare_exchange(null_mut(), pages, Ordering::Relaxed, Ordering::Relaxed);
    }
    let page = PAGES.load(Ordering::Relaxed).wrapping_add(index as usize * PAGE_BYTES);
    let (protection, flags) = (PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_FIXED);
    // SAFETY: the address is reserved for this fork, and stays mapped.
    unsafe {
        let at = own_mappings::mmap(page.cast(), PAGE_BYTES, protection, flags, -1, 0);
        (at != MAP_FAILED).then(|| &*at.cast::<Meeting>())
    }
}

/// Called by the child when it has joined. It does nothing outside [`around`].
pub fn meet_parent() {
    let Some(meeting) = MEETING.take() else { return };
    meeting.has_joined.open();
    let began = clock::now();
    while !meeting.has_parent_resumed.load(Ordering::Relaxed) && clock::since(began) < CHILD_TIMEOUT {
        std::thread::yield_now();
    }
}
