//! Touches pages through the kernel, so that one that cannot be touched gives an error and not a signal.
//!
//! `MADV_POPULATE_READ` and `MADV_POPULATE_WRITE` do that since Linux 5.14. Before, futex operations do it for one page each.

use std::io;
use std::sync::atomic::AtomicU32;

use crate::hidden_features::Feature;
use crate::memory::{PAGE_BYTES, Span};

/// `FUTEX_OP(FUTEX_OP_OR, 0, FUTEX_OP_CMP_EQ, 0x7a5)`: changes nothing, and wakes a waiter only on a word with an unlikely value.
/// Every waiter must expect spurious wake-ups anyway.
const OR_ZERO: u32 = 2 << 28 | 0x7a5;
/// A wait for this value returns at once if the word has another one, and otherwise at its timeout of zero.
const UNLIKELY_WORD: u32 = 0x9e37_79b9;

impl Span {
    /// Makes the pages present, as reading them would. The range must be whole pages.
    ///
    /// # Errors
    /// A page is not mapped, not readable, or lost.
    pub fn fault_in(self) -> io::Result<()> {
        self.populate_or(libc::MADV_POPULATE_READ, read_word)
    }

    /// Makes the pages present and writable, as writing them would: this process gets copies of its own of those that it shares
    /// with a forked child, or shared with one that has exited. The range must be whole pages.
    ///
    /// # Errors
    /// A page is not mapped, not writable, or lost.
    pub fn unshare(self) -> io::Result<()> {
        let touch = |page| write_word(page).or_else(|_| read_word(page).and_then(|()| write_word(page)));
        self.populate_or(libc::MADV_POPULATE_WRITE, touch)
    }

    /// Allocates the pages in one call, which is faster than a fault for each. Before Linux 5.14 this does nothing.
    pub fn allocate_ahead(self) {
        let _ = self.advise(libc::MADV_POPULATE_WRITE);
    }

    /// Maps resident pages in one call, for the same reason. Before Linux 5.14 this does nothing.
    pub fn map_ahead(self) {
        let _ = self.populate();
    }

    /// Marks the first page as dirty, atomically and without changing it. This never waits for a userfaultfd.
    ///
    /// # Errors
    /// The page is missing, or not writable.
    pub fn mark_dirty(self) -> io::Result<()> {
        write_word(self.base())
    }

    fn populate_or(self, advice: libc::c_int, touch: impl Fn(*mut u8) -> io::Result<()>) -> io::Result<()> {
        // A kernel that knows an advice accepts it for an empty range.
        let is_known = || self.part(0, 0).is_some_and(|nothing| nothing.advise(advice).is_ok());
        match (!Feature::Populate.is_hidden()).then(|| self.advise(advice)) {
            Some(result) if result.is_ok() || is_known() => result,
            _ => (0..self.len()).step_by(PAGE_BYTES).try_for_each(|offset| touch(self.base().wrapping_add(offset))),
        }
    }
}

fn read_word(at: *mut u8) -> io::Result<()> {
    let (operation, zero) = (libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: the kernel checks the address, and only reads it.
    let result = unsafe { libc::syscall(libc::SYS_futex, at, operation, UNLIKELY_WORD, &raw const zero) };
    let error = io::Error::last_os_error();
    if result < 0 && error.raw_os_error() == Some(libc::EFAULT) { Err(error) } else { Ok(()) }
}

fn write_word(at: *mut u8) -> io::Result<()> {
    let (operation, unused) = (libc::FUTEX_WAKE_OP | libc::FUTEX_PRIVATE_FLAG, AtomicU32::new(0));
    // SAFETY: the kernel checks the address, and the operation changes no bit.
    let result = unsafe { libc::syscall(libc::SYS_futex, unused.as_ptr(), operation, 0, 0, at, OR_ZERO) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Mapping;
    use crate::uffd::{Features, Uffd};

    #[test]
    fn words_are_touched_without_a_change_or_a_signal() {
        let memory = Mapping::anonymous(2 * PAGE_BYTES, true).expect("mapping");
        let second = memory.span().part(PAGE_BYTES, PAGE_BYTES).expect("two pages");
        memory.span().copy_from(&[1, 2, 3, 4]);
        second.make_read_only().expect("it is ours");
        assert!(read_word(second.base()).is_ok() && write_word(memory.base()).is_ok());
        assert!(write_word(second.base()).is_err() && memory.span().unshare().is_err());
        second.forbid().expect("it is ours");
        assert!(read_word(second.base()).is_err() && memory.span().fault_in().is_err());
        let mut word = [0; 4];
        memory.span().copy_to(&mut word);
        assert_eq!(word, [1, 2, 3, 4]);
    }

    #[test]
    fn marking_a_missing_page_fails_at_once() {
        let Some(uffd) = crate::skipped_tests::or_skip(Uffd::open(Features::NONE)) else { return };
        let memory = Mapping::anonymous(PAGE_BYTES, true).expect("mapping");
        uffd.register(memory.span(), false).expect("register");
        assert!(memory.span().mark_dirty().is_err());
    }
}
