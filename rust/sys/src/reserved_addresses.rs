//! Addresses that a forked child keeps free, because its parent has something there that the child does not inherit.

use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::memory::Span;

static WATCHING: Once = Once::new();

/// Ranges to reserve in a child: base and length, zero for a free entry. The size is fixed because a `fork` handler may
/// neither lock nor allocate.
static RESERVED: [[AtomicUsize; 2]; RESERVED_MAX] =
    [const { [AtomicUsize::new(0), AtomicUsize::new(0)] }; RESERVED_MAX];
/// As many windows as a process is likely to have. Further ones are not reserved in a child.
const RESERVED_MAX: usize = 1024;

extern "C" fn reserve_in_child() {
    for [base, len] in &RESERVED {
        let (base, len) = (base.load(Ordering::Relaxed), len.load(Ordering::Relaxed));
        if len > 0 {
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE | libc::MAP_FIXED_NOREPLACE;
            // SAFETY: the parent did not pass this range on, so it is free in the child; if it is not, the kernel
            // refuses. `mmap` may be called between `fork` and `exec`.
            unsafe { libc::syscall(libc::SYS_mmap, base, len, libc::PROT_NONE, flags, -1, 0_u64) };
        }
    }
}

/// A range of this process that its children do not inherit, but find reserved without any permissions. So nothing else
/// of theirs can be mapped where the parent's pointers point.
#[derive(Debug)]
pub struct Reservation(Option<usize>);

impl Reservation {
    /// Reserves the range in children that are created while this exists.
    pub fn of(span: Span) -> Self {
        WATCHING.call_once(|| {
            // SAFETY: the handler is a function of this library that only reads atomics and maps memory, which a child
            // may do; the C library forgets it when this library is unloaded. If memory is too short to register it,
            // nothing is reserved.
            let _ = unsafe { libc::pthread_atfork(None, None, Some(reserve_in_child)) };
        });
        let place = RESERVED.iter().position(|[base, _]| {
            base.compare_exchange(0, span.base() as usize, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        });
        if let Some(place) = place {
            RESERVED[place][1].store(span.len(), Ordering::Release);
        }
        Self(place)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(place) = self.0 {
            RESERVED[place][1].store(0, Ordering::Release);
            RESERVED[place][0].store(0, Ordering::Release);
        }
    }
}
