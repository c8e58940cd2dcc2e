//! Receives the payload of a write directly into the extent, without ever leaving a page torn.
//!
//! Whole pages that are already in the socket are received in place. A page that has arrived only in part is collected
//! in a staging buffer and copied when complete. So if a connection dies in the middle of a write, each page of the
//! range is either old or new:
//!
//! ```text
//! waiting in the socket: |####|####|##..|     received in place: two pages; staged: half a page
//! ```

use std::cell::Cell;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::socket::{self, Wait};
use weft_wire::{Code, Range, Refusal, Stride};

use crate::Extent;
use crate::lender::attachment_generation::Pass;
use crate::lender::backlog_queue::Backlogs;

/// Most bytes of one receive, because other connections of the loop wait meanwhile.
const LANDING_BYTES_MAX: usize = 1 << 20;
/// A receive that returned less, while this much is still to come, was too early. Polling the socket slows down the
/// kernel that fills it, and every short receive is acknowledged separately. Under bbr, at most about 100 KiB are in
/// flight, so a receiver that waited for more would always have to wait.
const LANDING_BYTES_MIN: usize = 48 << 10;
/// The pause after such a receive. A loopback connection delivers about 64 KiB in that time.
const LANDING_PAUSE: Duration = Duration::from_micros(8);

/// Most bytes that a fill copies at once, from a buffer that stays in the CPU's cache.
const FILLED_BYTES_MAX: usize = 32 << 10;

/// Where a write stores its payload.
pub struct Target {
    /// The extent.
    pub extent: Arc<Extent>,
    /// The generation with which it was opened.
    pub generation: u64,
    /// The ranges in it, in order.
    pub ranges: Vec<Range>,
    /// Set if each range consists of runs.
    pub stride: Option<Stride>,
    /// The writer, and the number of its connection.
    pub writer: (u64, u64),
    /// Set for a write to an array.
    pub(crate) backlogs: Option<Arc<Backlogs>>,
    pub(crate) has_stored: Cell<bool>,
}

impl Target {
    /// Lets `store` change bytes within `range`, inside the gate.
    pub(super) fn store(&self, range: Range, store: impl FnOnce(&Extent) -> io::Result<()>) -> Result<(), Refusal> {
        let _pass = self.enter(&self.extent)?;
        let stored = store(&self.extent);
        stored.map_err(|error| Refusal::new(Code::ExtentLost, format!("its memory cannot be written: {error}")))?;
        self.note_stored(range);
        Ok(())
    }

    /// Enters the gate, unless a newer attachment or a newer connection of this writer exists.
    ///
    /// The writer of an array relies on `StaleGeneration` to mean that nothing of the request was stored.
    fn enter<'a>(&self, extent: &'a Extent) -> Result<Pass<'a>, Refusal> {
        let refusal = |stale| {
            let is_interrupted = self.has_stored.get() && self.backlogs.is_some();
            if is_interrupted { Refusal::new(Code::Busy, "the array changed during this write") } else { stale }
        };
        let pass = extent.gate.enter(self.generation).map_err(refusal)?;
        extent.check_writer(self.writer.0, self.writer.1).map_err(refusal)?;
        Ok(pass)
    }

    /// Call it inside the gate, so that a backlog is final once its generation is fenced.
    fn note_stored(&self, range: Range) {
        self.has_stored.set(true);
        if let Some(backlogs) = &self.backlogs
            && self.extent.has_followers.load(Ordering::SeqCst)
        {
            backlogs.add(&self.extent, range, self.generation);
        }
    }
}

/// The payload of a write, being received.
pub struct Landing {
    target: Target,
    range: usize,
    done_in_range: u64,
    staged: usize,
    stage: Vec<u8>,
    /// Do not read the socket before this time.
    look_at: Option<Instant>,
}

/// The result of receiving some bytes.
pub enum Landed {
    /// The whole payload has arrived.
    All,
    /// More is to come.
    Partial,
    /// A newer generation took over meanwhile: receive and drop the rest.
    Refused(Refusal),
}

impl Landing {
    /// Starts with nothing received.
    pub fn new(target: Target) -> Self {
        Self { target, range: 0, done_in_range: 0, staged: 0, stage: Vec::new(), look_at: None }
    }

    /// The number of bytes still to come.
    pub fn left(&self) -> u64 {
        let whole: u64 = self.target.ranges[self.range..].iter().map(|range| range.length).sum();
        whole - self.done_in_range - self.staged as u64
    }

    /// Uses bytes that were received together with the head. Returns how many.
    pub fn take(&mut self, bytes: &[u8]) -> (usize, Landed) {
        let mut used = 0;
        while used < bytes.len() {
            let Some(unit) = self.unit() else { return (used, Landed::All) };
            let rest = &bytes[used..];
            if self.staged == 0 && rest.len() >= unit {
                let whole = if self.target.extent.is_incomplete() { unit } else { self.whole_pages(rest.len()) };
                if let Err(refusal) = self.land(&rest[..whole]) {
                    return (used, Landed::Refused(refusal));
                }
                used += whole;
            } else {
                let part = rest.len().min(unit - self.staged);
                self.stage.resize(PAGE_BYTES, 0);
                self.stage[self.staged..self.staged + part].copy_from_slice(&rest[..part]);
                used += part;
                if let Err(refusal) = self.staged_more(part, unit) {
                    return (used, Landed::Refused(refusal));
                }
            }
        }
        (used, if self.unit().is_none() { Landed::All } else { Landed::Partial })
    }

    /// Stores a repeated pattern instead of a payload; see [`weft_wire::Flags::FILL`].
    pub fn fill(mut self, pattern: [u8; 8]) -> Result<(), Refusal> {
        let repeated = pattern.repeat(self.left().min(FILLED_BYTES_MAX as u64) as usize / 8 + 2);
        while let Some(unit) = self.unit() {
            let (range, extent) = (self.current(), &self.target.extent);
            let length = if extent.is_incomplete() { unit } else { self.whole_pages(FILLED_BYTES_MAX) };
            // A copy's unwritten pages are not zeros, but unknown.
            if pattern == [0; 8] && !extent.is_incomplete() && extent.is_zero(Range { length: length as u64, ..range })
            {
                self.advance(length as u64);
            } else {
                self.land(&repeated[range.offset as usize % 8..][..length])?;
            }
        }
        Ok(())
    }

    /// Whether to call [`receive`](Self::receive) rather than [`take`](Self::take). Ranges below a page are not worth a
    /// system call each, and a copy must see each page that it stores.
    pub fn is_in_place(&self) -> bool {
        let is_large = self.target.ranges.get(self.range).is_none_or(|range| range.length >= PAGE_BYTES as u64);
        is_large && !self.target.extent.is_incomplete()
    }

    /// Receives what is in the socket.
    ///
    /// # Errors
    /// The socket's; `WouldBlock` if it is empty, `UnexpectedEof` if the peer closed.
    pub fn receive(&mut self, stream: &TcpStream) -> io::Result<Landed> {
        let Some(unit) = self.unit() else { return Ok(Landed::All) };
        if self.look_at.is_some_and(|look_at| clock::now() < look_at) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.look_at = None;
        let waiting = if self.staged == 0 { socket::readable_bytes(stream)? } else { 0 };
        if waiting >= unit {
            return self.receive_in_place(stream, waiting.min(LANDING_BYTES_MAX));
        }
        self.stage.resize(PAGE_BYTES, 0);
        let into = Span::of(&mut self.stage[self.staged..unit]);
        let got = socket::receive(stream, &[into], Wait::No)?;
        if got == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match self.staged_more(got, unit) {
            Ok(()) if self.unit().is_none() => Ok(Landed::All),
            Ok(()) => Ok(Landed::Partial),
            Err(refusal) => Ok(Landed::Refused(refusal)),
        }
    }

    /// Receives whole units, out of the `waiting` bytes, directly into the extent.
    fn receive_in_place(&mut self, stream: &TcpStream, waiting: usize) -> io::Result<Landed> {
        let extent = Arc::clone(&self.target.extent);
        let pass = match self.target.enter(&extent) {
            Ok(pass) => pass,
            Err(refusal) => return Ok(Landed::Refused(refusal)),
        };
        let landing = Range { length: self.whole_pages(waiting) as u64, ..self.current() };
        let storing = extent.storing();
        self.target.extent.mark_written(landing);
        let span = self.target.extent.part(landing).expect("the ranges were checked before the write was accepted");
        extent.back(landing);
        let got = extent.change(landing, || socket::receive(stream, &[span], Wait::No));
        self.target.note_stored(landing);
        drop((storing, pass));
        let got = got?;
        if got < span.len() {
            // The memory of another program, of which a page cannot be provided. The rest of the write has no place.
            return Err(io::Error::other(format!("only {got} of {} bytes could be stored", span.len())));
        }
        self.advance(got as u64);
        if got < LANDING_BYTES_MIN && self.left() >= LANDING_BYTES_MIN as u64 {
            self.look_at = Some(clock::now() + LANDING_PAUSE);
        }
        Ok(if self.unit().is_none() { Landed::All } else { Landed::Partial })
    }

    /// How many of `waiting` bytes are whole pages of the current range. Its end also completes a page.
    fn whole_pages(&self, waiting: usize) -> usize {
        let range = self.current();
        let wanted = (waiting as u64).min(range.length);
        let cut = if wanted == range.length { 0 } else { (range.offset + wanted) % PAGE_BYTES as u64 };
        (wanted - cut) as usize
    }

    /// The rest of the current range.
    fn current(&self) -> Range {
        let range = self.target.ranges[self.range];
        Range { offset: range.offset + self.done_in_range, length: range.length - self.done_in_range }
    }

    /// Bytes up to the next page boundary or the end of the range; `None` when everything has arrived.
    fn unit(&self) -> Option<usize> {
        if self.range == self.target.ranges.len() {
            return None;
        }
        let rest = self.current();
        let to_boundary = PAGE_BYTES as u64 - rest.offset % PAGE_BYTES as u64;
        Some(usize::try_from(to_boundary.min(rest.length)).expect("at most a page"))
    }

    fn staged_more(&mut self, part: usize, unit: usize) -> Result<(), Refusal> {
        self.staged += part;
        if self.staged == unit {
            let stage = std::mem::take(&mut self.stage);
            let landed = self.land(&stage[..unit]);
            self.stage = stage;
            // Refused bytes still count as staged: they have left the socket and must not be waited for again.
            landed?;
            self.staged = 0;
        }
        Ok(())
    }

    /// Copies whole units into the extent.
    fn land(&mut self, unit: &[u8]) -> Result<(), Refusal> {
        let range = Range { length: unit.len() as u64, ..self.current() };
        self.target.store(range, |extent| extent.store(range.offset, unit))?;
        self.advance(range.length);
        Ok(())
    }

    fn advance(&mut self, bytes: u64) {
        self.done_in_range += bytes;
        if self.done_in_range == self.target.ranges[self.range].length {
            self.range += 1;
            self.done_in_range = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;

    #[test]
    fn write_to_an_array_is_stale_only_if_it_has_stored_nothing() {
        for (stored_bytes, code) in [(0, Code::StaleGeneration), (PAGE_BYTES, Code::Busy)] {
            let store = Store::default();
            store.reserve("r1", 0, weft_wire::STRIPE_BYTES, 1).expect("memory");
            let mut landing = Landing::new(Target {
                extent: store.find("r1", 0).expect("it is reserved"),
                generation: 1,
                ranges: vec![Range { offset: 0, length: 2 * PAGE_BYTES as u64 }],
                stride: None,
                writer: (0, 0),
                backlogs: Some(Arc::clone(&store.backlogs)),
                has_stored: false.into(),
            });
            assert!(matches!(landing.take(&vec![1; stored_bytes]).1, Landed::Partial));
            assert!(store.raise_briefly("r1", 2));
            assert!(matches!(landing.take(&[1; PAGE_BYTES]).1, Landed::Refused(refusal) if refusal.code == code));
        }
    }
}
