//! Chooses how pages are taken out of writable memory, by what this kernel does.

use weft_sys::pagemap::Pagemap;
use weft_sys::swap;
use weft_sys::uffd::{Features, Uffd};

/// What moving needs: writes are found by the kernel's marks, and a job's pager marks lost pages from outside.
const FOR_MOVING: Features =
    Features::MOVE.with(Features::WRITE_PROTECT).with(Features::WRITE_PROTECT_ASYNC).with(Features::POISON);
/// Before this version, `UFFDIO_MOVE` can mix up pages that are being swapped (the last fix is that of CVE-2025-38242).
/// Those are races, so no probe can find them.
/// Swap can be enabled at any time, so it does not matter whether it is on.
const MOVES_WITH_SWAP_SINCE: (u32, u32) = (6, 16);

/// How pages are evicted. No method loses a thread's write. Decisions 29 and 35 give the limits for writes through pins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionMethod {
    /// `UFFDIO_MOVE` takes the pages themselves, and the kernel tracks writes.
    Move,
    /// Pages are copied and then reclaimed, and checksums find writes.
    Copy,
    /// Without userfaultfd: pages lose their permissions, and are then copied and freed. Checksums find writes.
    Protect,
}

impl EvictionMethod {
    /// The fastest one that is safe on this kernel. [`weft_sys::reclaim::probe`] tells whether copying works.
    pub fn of_this_machine() -> Self {
        if Uffd::is_unavailable() {
            return Self::Protect;
        }
        let can_move = Uffd::supported().is_ok_and(|features| features.has(FOR_MOVING))
            && Pagemap::open().is_ok_and(|pagemap| pagemap.can_scan());
        if can_move && moves_safely(&swap::kernel_release(), swap::is_supported()) { Self::Move } else { Self::Copy }
    }

    /// Whether pages are copied out, and only checksums show which were written.
    pub fn copies(self) -> bool {
        self != Self::Move
    }
}

fn moves_safely(release: &str, can_swap: bool) -> bool {
    let mut numbers = release.split(|letter: char| !letter.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    !can_swap || version >= MOVES_WITH_SWAP_SINCE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_not_moved_on_an_affected_kernel_that_can_swap() {
        assert!(moves_safely("6.8.0-45-generic", false) && moves_safely("6.16.0", true) && moves_safely("7.0", true));
        assert!(!moves_safely("6.8.0-45-generic", true) && !moves_safely("6.15.11", true));
    }
}
