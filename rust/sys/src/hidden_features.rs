//! A test switch that makes this kernel look like an older one: `WEFT_HIDE_KERNEL_FEATURES`.
//!
//! A hidden feature is not reported, and its calls fail as they do on a kernel without it.

use std::sync::atomic::{AtomicU16, Ordering};

const VARIABLE: &str = "WEFT_HIDE_KERNEL_FEATURES";
/// Set once the variable was read. There is no lock, which a fork could leave held.
const KNOWN: u16 = 1 << 15;

static HIDDEN: AtomicU16 = AtomicU16::new(0);

/// What can be hidden.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// `UFFDIO_MOVE` (Linux 6.8).
    Move,
    /// `PAGEMAP_SCAN` and asynchronous write protection (6.7).
    Scan,
    /// `UFFDIO_POISON` (6.6).
    Poison,
    /// Write protection that keeps pinned pages in place (5.19).
    Protect,
    /// `MADV_POPULATE_READ` and `MADV_POPULATE_WRITE` (5.14).
    Populate,
    /// Fork events, which need `CAP_SYS_PTRACE`.
    Fork,
    /// Reclaim that leaves pages with other references alone. Without it and `Move`, no written page can be evicted.
    Reclaim,
    /// Faults in system calls, which need a privilege.
    KernelFaults,
    /// Syscall user dispatch (5.11).
    Dispatch,
    /// All of userfaultfd.
    Userfaultfd,
}

impl Feature {
    /// Whether the variable names it, or a kernel that lacks it.
    pub fn is_hidden(self) -> bool {
        if HIDDEN.load(Ordering::Relaxed) == 0 {
            HIDDEN.store(parse(&std::env::var(VARIABLE).unwrap_or_default()) | KNOWN, Ordering::Relaxed);
        }
        HIDDEN.load(Ordering::Relaxed) & self.bit() != 0
    }

    fn bit(self) -> u16 {
        1 << self as u8
    }
}

fn parse(names: &str) -> u16 {
    use Feature::{Dispatch, Fork, KernelFaults, Move, Poison, Populate, Protect, Reclaim, Scan, Userfaultfd};
    let features = names.split(',').flat_map(|name| match name.trim() {
        "move" => &[Move][..],
        "scan" => &[Scan],
        "poison" => &[Poison],
        "protect" => &[Protect],
        "populate" => &[Populate],
        "fork" => &[Fork],
        "reclaim" => &[Reclaim],
        "privileges" => &[Fork, KernelFaults],
        "dispatch" => &[Dispatch],
        "userfaultfd" => &[Userfaultfd],
        "after-6.1" => &[Move, Scan, Poison],
        "after-5.10" => &[Move, Scan, Poison, Protect, Populate],
        _ => &[],
    });
    features.fold(0, |bits, feature| bits | feature.bit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_and_single_features_add_up() {
        assert_eq!(parse("after-6.1, fork"), parse("move,scan,poison,fork"));
        assert_eq!((parse(""), parse("move")), (0, Feature::Move.bit()));
    }
}
