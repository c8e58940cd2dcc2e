//! What this process shares with one local peer: the connection, the local peer's counter page, and mappings of its memory.
//!
//! A mapping outlives the right to use it, because the kernel does not take it back. So every read checks its slot on
//! the counter page before and after, like the reader of a sequence lock. If the buffer was taken back in between, the bytes
//! may already be those of its next use, and are discarded. The owner need not wait for such readers: reading memory
//! that stays mapped does no harm.
//!
//! What if the owner is killed? Its memory stays mapped here unchanged. The end of its connection reaches
//! [`super::Watch`] within the time of a wake-up; reads before that return the last content.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, Mutex, TryLockError, Weak};

use weft_sys::local_peer::{Connection, CounterPage};
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::view::View;
use weft_wire::Range;

/// Most buffers of one local peer that one lane maps; a process can have 65 530 mappings. Further buffers are copied by
/// the kernel.
const VIEWS_MAX: usize = 1024;

/// One local peer, shared by the lane and the watch.
pub struct LocalPeer {
    /// The connection for attach requests.
    pub connection: Connection,
    /// Its gates.
    pub counter_page: CounterPage,
    /// Whether the watch knows it; only written under the watch's lock.
    pub is_watched: AtomicBool,
    gone: AtomicBool,
    shown: Mutex<Vec<Weak<MappedBuffer>>>,
}

/// A mapped buffer of the local peer, until it is taken back, it expires or the local peer is gone.
pub struct MappedBuffer {
    view: Mutex<Option<View>>,
    slot: usize,
    gate: u32,
    expires_at_ms: u64,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The bytes are valid: the buffer was lent all the while.
    Seen,
    /// The owner has taken the buffer back.
    TakenBack,
    /// The owner is gone.
    Gone,
    /// It is no longer mapped.
    Unmapped,
}

impl LocalPeer {
    /// A local peer of which nothing is mapped yet.
    pub fn new(connection: Connection, counter_page: CounterPage) -> Self {
        let (is_watched, gone) = (AtomicBool::new(false), AtomicBool::new(false));
        Self { connection, counter_page, is_watched, gone, shown: Mutex::default() }
    }

    /// Keeps a mapping under its slot, until it must be released.
    pub fn show(&self, view: View, slot: usize, gate: u32, expires_at_ms: u64) -> Arc<MappedBuffer> {
        let shown = Arc::new(MappedBuffer { view: Mutex::new(Some(view)), slot, gate, expires_at_ms });
        self.shown.lock_unpoisoned().push(Arc::downgrade(&shown));
        shown
    }

    /// Reads `ranges` of a mapped buffer into `into`, which has the same size.
    pub fn read(&self, shown: &MappedBuffer, ranges: &[Range], into: &[Span]) -> ReadOutcome {
        self.read_with(shown, |view| gather(view, ranges, into, 0, usize::MAX))
    }

    /// Calls `reading` on a mapped buffer. What it read is valid only if this returns `Seen`.
    pub fn read_with(&self, shown: &MappedBuffer, reading: impl FnOnce(&View)) -> ReadOutcome {
        let view = shown.view.lock_unpoisoned();
        let Some(view) = view.as_ref() else { return ReadOutcome::Unmapped };
        if !self.is_lent(shown) {
            return ReadOutcome::TakenBack;
        }
        reading(view);
        // All reads above happen before this check, so a gate that is open now was open all the while.
        fence(Ordering::Acquire);
        if !self.is_lent(shown) {
            return ReadOutcome::TakenBack;
        }
        if self.gone.load(Ordering::Acquire) { ReadOutcome::Gone } else { ReadOutcome::Seen }
    }

    /// Unmaps what was taken back or has expired. Returns how much is still mapped.
    pub fn sweep(&self, now_ms: u64) -> usize {
        let gone = self.gone.load(Ordering::Acquire);
        let mut list = self.shown.lock_unpoisoned();
        list.retain(|shown| {
            let Some(shown) = shown.upgrade() else { return false };
            if !gone && self.is_lent(&shown) && now_ms < shown.expires_at_ms {
                return true;
            }
            // A mapping that is being read is released by the next sweep.
            let mut view = match shown.view.try_lock() {
                Ok(view) => view,
                Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                Err(TryLockError::WouldBlock) => return true,
            };
            drop(view.take());
            false
        });
        list.len()
    }

    /// Records that the local peer's connection has ended: nothing read from now on is valid.
    pub fn leave(&self) {
        self.gone.store(true, Ordering::Release);
    }

    fn is_lent(&self, shown: &MappedBuffer) -> bool {
        self.counter_page.slot(shown.slot).0.load(Ordering::Acquire) == shown.gate
    }
}

/// Copies ranges of a mapping into spans that are divided differently and may be shorter. Copies only bytes `from..to`
/// of the total, each to its own position in the spans.
pub fn gather(view: &View, ranges: &[Range], into: &[Span], from: usize, to: usize) {
    if let ([range], [span], 0) = (ranges, into, from)
        && range.length == span.len() as u64
        && to >= span.len()
    {
        let inside = view.copy_to(usize::try_from(range.offset).unwrap_or(usize::MAX), *span);
        assert!(inside, "the range was checked against the buffer");
        return;
    }
    let (mut spans, mut span_from) = (into.iter(), 0usize);
    let mut span = spans.next();
    let mut range_from = 0usize;
    for range in ranges {
        let length = usize::try_from(range.length).expect("a frame is at most 64 MiB");
        let range_to = range_from + length;
        let (mut at, end) = (range_from.max(from), range_to.min(to));
        while at < end {
            let Some(target) = span else { return };
            let span_to = span_from + target.len();
            if at >= span_to {
                (span_from, span) = (span_to, spans.next());
                continue;
            }
            let take = end.min(span_to) - at;
            let offset = usize::try_from(range.offset).unwrap_or(usize::MAX).saturating_add(at - range_from);
            let inside = view.copy_to(offset, target.part(at - span_from, take).expect("within the span"));
            assert!(inside, "the range was checked against the buffer");
            at += take;
        }
        range_from = range_to;
    }
}

/// Whether a lane that has mapped so many buffers may map another.
pub fn may_map(mapped: usize) -> bool {
    mapped < VIEWS_MAX
}
