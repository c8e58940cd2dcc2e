//! A connected queue pair, with pieces of requests in flight over a ring of registered memory.
//!
//! On this side, bytes pass through the ring and never go directly to the caller's memory. That could be a window whose
//! pages a pager provides, and the device would have to pin it. Pieces are posted, completed and taken in the same
//! order, so the ring needs no other bookkeeping. What if a piece fails? Everything after it is flushed, and the path
//! can no longer be used; its owner uses another transport.

use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_sys::clock;
use weft_sys::memory::{Mapping, Span};
use weft_transport::Spin;

use crate::device_in_use::Rail;
use crate::ffi::{Access, Bounds, Completion, CompletionQueue, MemoryRegion, QueuePair, Remote, Verb, Work};
use crate::{Status, VerbsError};

/// The size of the ring: space for sixteen of the largest pieces, which is as many reads as a device allows.
const RING_BYTES: usize = 4 << 20;
/// Largest piece in bytes.
pub const PIECE_BYTES: usize = 256 << 10;
/// Most pieces in flight.
const PIECES_MAX: usize = 128;
/// Most bytes of a write that are sent inside its work request.
const INLINE_BYTES: u32 = 64;
/// The longest sleep before checking whether the device still exists.
const SLEEP_SLICE: Duration = Duration::from_millis(50);

/// A part of a request, in flight.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// Its position in the ring.
    pub at: usize,
    /// Its length.
    pub length: usize,
    /// Ring bytes that it occupies, including any that were skipped before it.
    held: usize,
    is_read: bool,
    done: bool,
}

/// A connected queue pair and its ring.
pub struct Path {
    // Dropped in this order: the queue pair before the memory it uses.
    queue_pair: QueuePair,
    completions: Arc<CompletionQueue>,
    ring: MemoryRegion,
    rail: Arc<Rail>,
    pieces: VecDeque<Piece>,
    /// The id of the oldest piece in flight.
    oldest: u64,
    head: usize,
    held: usize,
    reads: usize,
    reads_max: usize,
    finished: Vec<Completion>,
    spin: Spin,
}

impl Path {
    /// A new end, not connected yet.
    ///
    /// # Errors
    /// The device provides no memory or queue.
    pub fn new(rail: &Arc<Rail>, spin: Duration) -> Result<Self, VerbsError> {
        rail.check()?;
        let memory = Mapping::anonymous(RING_BYTES, true)
            .map_err(|cause| VerbsError::Call { doing: "mapping memory for a queue pair", cause })?;
        let span = memory.span();
        let ring = MemoryRegion::register(rail.domain(), span, Access::Local, Arc::new(memory))?;
        let work = u32::try_from(PIECES_MAX).expect("small").min(rail.device().port().work_max.max(1));
        let completions = CompletionQueue::new(rail.device(), work)?;
        let bounds = Bounds { work, inline_bytes: INLINE_BYTES, answers: false };
        let queue_pair = QueuePair::new(rail.domain(), &completions, bounds, rail.sequence()?)?;
        Ok(Self {
            queue_pair,
            completions,
            ring,
            rail: Arc::clone(rail),
            pieces: VecDeque::with_capacity(PIECES_MAX),
            oldest: 0,
            head: 0,
            held: 0,
            reads: 0,
            reads_max: 1,
            finished: Vec::new(),
            spin: Spin::new(spin),
        })
    }

    /// This end's address, to send to the peer.
    pub fn side(&self) -> Remote {
        self.rail.side(self.queue_pair.number(), self.queue_pair.sequence())
    }

    /// Connects it.
    ///
    /// # Errors
    /// The device's error about the other end.
    pub fn connect(&mut self, remote: &Remote) -> Result<(), VerbsError> {
        self.queue_pair.connect(remote)?;
        self.reads_max = self.queue_pair.reads_out_max(remote).into();
        Ok(())
    }

    /// Posts a read of `length` bytes. Returns `false` if there is no space now.
    ///
    /// # Errors
    /// The device's; the path can no longer be used then.
    pub fn read(&mut self, address: u64, key: u32, length: usize) -> Result<bool, VerbsError> {
        if self.reads == self.reads_max {
            return Ok(false);
        }
        let Some((at, held)) = self.space(length) else { return Ok(false) };
        self.post(Verb::Read { address, key }, at, held, length)?;
        self.reads += 1;
        Ok(true)
    }

    /// Posts a write of `length` bytes, which `fill` puts into the ring. Returns `false` if there is no space now.
    ///
    /// # Errors
    /// As [`Path::read`].
    pub fn write(
        &mut self,
        address: u64,
        key: u32,
        length: usize,
        fill: impl FnOnce(Span),
    ) -> Result<bool, VerbsError> {
        let Some((at, held)) = self.space(length) else { return Ok(false) };
        fill(self.part(at, length));
        self.post(Verb::Write { address, key, after_reads: self.reads > 0 }, at, held, length)?;
        Ok(true)
    }

    /// The oldest piece, if it is finished; its bytes stay in the ring until `take`.
    pub fn finished(&mut self) -> Result<Option<Piece>, VerbsError> {
        if self.pieces.front().is_some_and(|piece| !piece.done) {
            self.collect()?;
        }
        Ok(self.pieces.front().copied().filter(|piece| piece.done))
    }

    /// The bytes of a piece.
    pub fn bytes(&self, piece: &Piece) -> Span {
        self.part(piece.at, piece.length)
    }

    /// Makes the descriptor readable at the next completion, and clears earlier notifications.
    ///
    /// # Errors
    /// The device's.
    pub fn arm(&self) -> Result<(), VerbsError> {
        self.completions.clear_notifications();
        self.completions.arm()
    }

    /// The descriptor to wait on, after `arm`.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.completions.as_fd()
    }

    /// Frees the oldest piece's space in the ring.
    pub fn take(&mut self) {
        let piece = self.pieces.pop_front().expect("a finished piece was seen");
        assert!(piece.done, "a piece in flight is the device's");
        self.oldest += 1;
        self.held -= piece.held;
    }

    /// Waits until the oldest piece is finished.
    ///
    /// # Errors
    /// `TimedOut` at the deadline; `Work` if it failed; `DeviceLost`.
    pub fn wait(&mut self, deadline: Instant) -> Result<Piece, VerbsError> {
        if let Some(piece) = self.finished()? {
            return Ok(piece);
        }
        let started = clock::now();
        let allowance = self.spin.allowance(started);
        loop {
            let now = clock::now();
            if now >= deadline {
                return Err(VerbsError::TimedOut("waiting for an RDMA request"));
            }
            if now.duration_since(started) >= allowance {
                // Arm before the last check, so that work that finishes in between is reported.
                self.completions.arm()?;
                if let Some(piece) = self.finished()? {
                    self.spin.waited(clock::since(started));
                    return Ok(piece);
                }
                self.rail.check()?;
                self.completions.sleep(SLEEP_SLICE.min(deadline.duration_since(now)))?;
            }
            if let Some(piece) = self.finished()? {
                self.spin.waited(clock::since(started));
                return Ok(piece);
            }
        }
    }

    /// Collects finished work; returns the first failure.
    fn collect(&mut self) -> Result<(), VerbsError> {
        self.finished.clear();
        let mut finished = std::mem::take(&mut self.finished);
        let polled = self.completions.poll(&mut finished);
        let result = polled.and_then(|()| {
            for completion in &finished {
                if completion.status != Status::Done {
                    return Err(VerbsError::Work { doing: "transferring data over RDMA", status: completion.status });
                }
                let index = completion.id.checked_sub(self.oldest).and_then(|index| usize::try_from(index).ok());
                let Some(piece) = index.and_then(|index| self.pieces.get_mut(index)).filter(|piece| !piece.done) else {
                    return Err(VerbsError::State(format!("the device finished work {} twice", completion.id)));
                };
                piece.done = true;
                self.reads -= usize::from(piece.is_read);
            }
            Ok(())
        });
        self.finished = finished;
        result
    }

    fn post(&mut self, verb: Verb, at: usize, held: usize, length: usize) -> Result<(), VerbsError> {
        let id = self.oldest + self.pieces.len() as u64;
        self.queue_pair.post(&Work { id, verb, memory: &self.ring, offset: at, length })?;
        let is_read = matches!(verb, Verb::Read { .. });
        self.pieces.push_back(Piece { at, length, held, is_read, done: false });
        self.head = (at + length) % RING_BYTES;
        self.held += held;
        Ok(())
    }

    /// A free position for `length` contiguous bytes, and how many ring bytes they occupy, including skipped ones.
    fn space(&self, length: usize) -> Option<(usize, usize)> {
        assert!(length > 0 && length <= PIECE_BYTES, "a piece has 1 to {PIECE_BYTES} bytes");
        if self.pieces.len() == PIECES_MAX.min(self.rail.device().port().work_max.max(1) as usize) {
            return None;
        }
        let to_end = RING_BYTES - self.head;
        let (at, held) = if length <= to_end { (self.head, length) } else { (0, to_end + length) };
        (self.held + held <= RING_BYTES).then_some((at, held))
    }

    fn part(&self, at: usize, length: usize) -> Span {
        self.ring.span().part(at, length).expect("a piece lies within the ring")
    }
}

impl Drop for Path {
    fn drop(&mut self) {
        self.queue_pair.fail();
    }
}
