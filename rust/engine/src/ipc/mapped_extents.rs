//! The extents of a lender on this host that are mapped here, and reads as copies out of them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::local_peer::RECORD_BYTES_MAX;
use weft_sys::memory::Span;
use weft_sys::view::View;
use weft_transport::{Request, written_bytes, zero};
use weft_wire::{Flags, Header, Kind, PAGE_BYTES, Range, SPARSE_PAGES_MAX};

use crate::ipc::Watch;
use crate::ipc::asking_for_access;
use crate::ipc::mapped_buffers::{LocalPeer, MappedBuffer, ReadOutcome, gather};
use crate::ipc::sharing_server::AttachRequest;

/// How long a lender on this host has to say hello, or to hand over an extent, before TCP is used.
pub(super) const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Counters of this transport.
#[derive(Debug, Default)]
pub struct IpcCounters {
    /// Connections whose lender was found on this host.
    pub upgrades: AtomicU64,
    /// Extents that were mapped.
    pub extents: AtomicU64,
    /// Bytes read out of mappings.
    pub read_bytes: AtomicU64,
    /// Reads that fell back to TCP because a right had ended.
    pub fallbacks: AtomicU64,
}

impl IpcCounters {
    /// Every counter with its name.
    pub fn all(&self) -> [(&'static str, u64); 4] {
        [
            ("near_upgrades", &self.upgrades),
            ("near_extents", &self.extents),
            ("near_read_bytes", &self.read_bytes),
            ("near_fallbacks", &self.fallbacks),
        ]
        .map(|(name, counter)| (name, counter.load(Ordering::Relaxed)))
    }
}

/// An extent that is mapped here.
struct Mapped {
    shown: Arc<MappedBuffer>,
    content: u64,
    expires_at_ms: u64,
}

/// Mapped extents of one lender, as the fast path beside its TCP connection.
pub(super) struct MappedExtents {
    /// `None` after the UNIX connection failed.
    local_peer: Option<Arc<LocalPeer>>,
    watch: Arc<Watch>,
    now_ms: fn() -> u64,
    extents: HashMap<u64, Mapped>,
    counters: Arc<IpcCounters>,
}

impl MappedExtents {
    pub(super) fn new(
        local_peer: LocalPeer,
        watch: Arc<Watch>,
        now_ms: fn() -> u64,
        counters: Arc<IpcCounters>,
    ) -> Self {
        Self { local_peer: Some(Arc::new(local_peer)), watch, now_ms, extents: HashMap::new(), counters }
    }

    /// Whether a request is a valid read of a mapped extent.
    fn can_read(&self, request: &Request<'_>) -> bool {
        let header = &request.header;
        let Some(mapped) = self.extents.get(&header.handle).filter(|_| header.kind == Kind::Read) else {
            return false;
        };
        let inside = |range: &Range| range.length > 0 && range.end().is_some_and(|end| end <= mapped.content);
        let whole = Range { offset: header.offset, length: header.length };
        let fits = if request.ranges.is_empty() { inside(&whole) } else { request.ranges.iter().all(inside) };
        let sparse = header.flags.has(Flags::SPARSE);
        let pages = request.ranges.is_empty()
            && whole.offset.is_multiple_of(PAGE_BYTES)
            && whole.length.is_multiple_of(PAGE_BYTES)
            && whole.length / PAGE_BYTES <= SPARSE_PAGES_MAX;
        fits && (pages || !sparse) && (self.now_ms)() < mapped.expires_at_ms
    }

    /// Requests an extent again that was opened over TCP, and maps it. If that fails, the extent stays on TCP.
    pub(super) fn map(&mut self, handle: u64, header: &Header, opening: &[u8], deadline: Instant) {
        let Some(local_peer) = &self.local_peer else { return };
        let Ok(index) = u32::try_from(header.offset) else { return };
        let record = AttachRequest { index, life: header.tag, opening }.encode();
        let mut answer = [0u8; RECORD_BYTES_MAX];
        let heard = local_peer.connection.send(&record, None).and_then(|()| {
            asking_for_access::receive_record(
                &local_peer.connection,
                &mut answer,
                deadline.min(clock::now() + ANSWER_MAX),
            )
        });
        let Ok((length @ 1.., descriptor)) = heard else {
            // A late answer could be mistaken for the next one, so stop using this connection.
            self.local_peer = None;
            self.extents.clear();
            return;
        };
        let Some(Ok(granted)) = asking_for_access::granted(&answer[..length]) else { return };
        let bitmap_bytes = if granted.is_small { 0 } else { written_bytes(granted.length) };
        let Ok(tail) = usize::try_from(bitmap_bytes) else { return };
        let mapped = descriptor.and_then(|descriptor| self.watch.map(local_peer, &granted, descriptor, tail));
        if let Some(shown) = mapped {
            self.counters.extents.fetch_add(1, Ordering::Relaxed);
            let (content, expires_at_ms) = (granted.length, granted.expires_at_ms);
            self.extents.insert(handle, Mapped { shown, content, expires_at_ms });
        }
    }

    /// Carries out a whole read, and returns the head of its answer. `None` if it must go over TCP.
    pub(super) fn read_now(&mut self, header: Header, ranges: &[Range], into: &[Span]) -> Option<Header> {
        if !self.can_read(&Request { header, ranges, payload: &[] }) {
            return None;
        }
        let reply = self.read(&header, ranges, into);
        if reply.is_none() {
            // A right that has ended does not return.
            self.extents.remove(&header.handle);
            self.counters.fallbacks.fetch_add(1, Ordering::Relaxed);
        }
        reply
    }

    /// Reads the answer to a request out of its mapping. Returns `None` if the right to the extent has ended.
    fn read(&self, header: &Header, ranges: &[Range], into: &[Span]) -> Option<Header> {
        let (mapped, local_peer) = (self.extents.get(&header.handle)?, self.local_peer.as_ref()?);
        let space: usize = into.iter().map(|span| span.len()).sum();
        let mut reply = Header::new(Kind::Reply, 0);
        let single = [Range { offset: header.offset, length: header.length }];
        let ranges = if ranges.is_empty() { &single[..] } else { ranges };
        let read = local_peer.read_with(&mapped.shown, |view| {
            if header.flags.has(Flags::SPARSE) {
                let mut parts = Vec::new();
                sparse(view, mapped.content, ranges[0], &mut reply, &mut parts);
                gather(view, &parts, into, 0, space);
            } else if ranges.iter().all(|range| pages_of(range).all(|page| !is_written(view, mapped.content, page))) {
                reply.flags = Flags::ZERO;
                into.iter().copied().for_each(zero);
            } else {
                reply.length = header.length;
                gather(view, ranges, into, 0, space);
            }
        });
        if read != ReadOutcome::Seen {
            return None;
        }
        self.counters.read_bytes.fetch_add(reply.length.min(space as u64), Ordering::Relaxed);
        Some(reply)
    }
}

/// The pages that a range touches.
fn pages_of(range: &Range) -> std::ops::RangeInclusive<u64> {
    range.offset / PAGE_BYTES..=(range.offset + range.length - 1) / PAGE_BYTES
}

/// Whether a page has content, according to the bitmap behind it. Without one, every page has.
fn is_written(view: &View, content: u64, page: u64) -> bool {
    let at = usize::try_from(content + page / 64 * 8).expect("a mapping fits");
    view.word(at).is_none_or(|word| word & (1 << (page % 64)) != 0)
}

/// Builds the answer to a sparse read of whole pages, and the runs of pages that have content.
fn sparse(view: &View, content: u64, range: Range, reply: &mut Header, parts: &mut Vec<Range>) {
    let pages = range.length / PAGE_BYTES;
    let (first, mut zero_map) = (range.offset / PAGE_BYTES, 0u64);
    for page in 0..pages {
        let offset = range.offset + page * PAGE_BYTES;
        if !is_written(view, content, first + page) {
            zero_map |= 1 << page;
        } else if let Some(last) = parts.last_mut().filter(|last: &&mut Range| last.offset + last.length == offset) {
            last.length += PAGE_BYTES;
        } else {
            parts.push(Range { offset, length: PAGE_BYTES });
        }
    }
    let none = u64::from(zero_map.count_ones()) == pages;
    reply.flags = if none { Flags::ZERO } else { Flags::SPARSE };
    reply.tag = zero_map;
    reply.length = (pages - u64::from(zero_map.count_ones())) * PAGE_BYTES;
}
