//! Receives answers into a bounce buffer, and takes them out of it.
//!
//! [`Bounce`] is the buffer with its bookkeeping. [`TcpxDriven`] unpacks answers from it and never blocks. [`TcpxLane`]
//! is for a thread that waits, and may take an answer in blocks.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use weft_sys::memory::{Mapping, Span};
use weft_sys::socket::{self, Wait};
use weft_unpack::{Block, Carved, Order, Piece, Pool, Slot, carve, lay_out};
use weft_wire::HEADER_BYTES;

use crate::connections::nonblocking_lane::{Finished, Outcome};
use crate::connections::nonblocking_tcp::{Receiver, TcpConnection};
use crate::connections::pending_requests::{Sink, Waiting};
use crate::connections::stream::Stream;
use crate::connections::tcp_connect::{ConnectOptions, TcpLane};
use crate::connections::tls;
use crate::connections::waiting_for_answers::BlockingLane;
use crate::{Compression, Identity, Reply, Spin, TransportError};

/// Most received parts that a program may hold before it gives one back: what NCCL's queue has, and at 4 MiB each more
/// than a fast network fills in a millisecond.
pub const PARTS_HELD_MAX: usize = 16;

/// Most bytes of one receive: with more, the first bytes have left the cache before they are unpacked.
const RECEIVE_BYTES_MAX: u64 = 1 << 20;

/// Options of a bounce buffer.
#[derive(Clone, Copy, Debug)]
pub struct TcpxOptions {
    /// Its size in bytes, whole pages. If everything a device has not yet gathered does not fit, the stream stalls.
    pub bounce_bytes: usize,
    /// The order in which its pages are filled. Shuffled is for tests that need fragments like those of a network card.
    pub order: Order,
}

impl Default for TcpxOptions {
    fn default() -> Self {
        // Room for two receives: one being unpacked, one arriving. Larger buffers only leave the cache.
        Self { bounce_bytes: 2 << 20, order: Order::InTurn }
    }
}

/// The bounce buffer of one connection.
pub struct Bounce {
    memory: Mapping,
    pool: Pool,
    pieces: Vec<Piece>,
}

impl Bounce {
    pub fn new(options: TcpxOptions) -> io::Result<Self> {
        let pool = Pool::new(options.bounce_bytes, options.order, PARTS_HELD_MAX);
        Ok(Self { memory: Mapping::anonymous(options.bounce_bytes, true)?, pool, pieces: Vec::new() })
    }

    /// The buffer's memory.
    pub fn span(&self) -> Span {
        self.memory.span()
    }

    /// Bytes that were received and not yet taken.
    pub fn waiting(&self) -> usize {
        usize::try_from(self.pool.waiting()).expect("a bounce buffer is below 4 GiB")
    }

    /// Whether there is room to receive; if not, a slot has to be given back first.
    pub fn has_room(&self) -> bool {
        self.pool.room() > 0
    }

    /// Receives as much as there is room for. Zero means that the peer closed; the caller has checked that there is
    /// room.
    pub fn receive(&mut self, stream: &mut Stream, wait: Wait) -> io::Result<usize> {
        self.pieces.clear();
        self.pool.vacant(RECEIVE_BYTES_MAX, socket::SPANS_MAX, &mut self.pieces);
        let got = match self.pieces.as_slice() {
            [piece] => stream.receive(&[part(&self.memory, *piece)], wait)?,
            pieces => {
                let spans: Vec<Span> = pieces.iter().map(|piece| part(&self.memory, *piece)).collect();
                stream.receive(&spans, wait)?
            }
        };
        self.pool.receive(got as u64);
        Ok(got)
    }

    /// Copies the first waiting bytes into `target` and drops them from the buffer. Returns how many.
    pub fn take_bytes(&mut self, target: &mut [u8]) -> usize {
        let wanted = target.len().min(self.waiting());
        self.pieces.clear();
        self.pool.waiting_pieces(wanted as u64, usize::MAX, &mut self.pieces);
        let mut done = 0;
        for piece in &self.pieces {
            let end = done + piece.length as usize;
            part(&self.memory, *piece).copy_to(&mut target[done..end]);
            done = end;
        }
        self.pool.skip(done as u64);
        done
    }

    /// Drops the first waiting bytes, at most `bytes`. Returns how many.
    pub fn drop_bytes(&mut self, bytes: usize) -> usize {
        let bytes = bytes.min(self.waiting());
        self.pool.skip(bytes as u64);
        bytes
    }

    /// Unpacks waiting bytes of an answer into `target`. The answer has `total` bytes, of which `done` are there.
    /// Returns the new count.
    pub fn unpack(&mut self, target: &[Span], mut done: usize, total: usize) -> usize {
        let (cuts, target_bytes) = boundaries(target);
        // No slot is needed, because the copy is complete when it returns. Slots of earlier blocks may still be in use.
        while let Ok(Some(block)) = lay_out(&self.pool, (total - done) as u64, done as u64, target_bytes, &cuts) {
            self.copy(&block, target);
            done += usize::try_from(block.total_bytes()).expect("at most 4 MiB");
            self.pool.skip(block.total_bytes());
        }
        done
    }

    /// Copies a block into `target` with the CPU. `carve` ensures that fragments come in the order of their targets and
    /// that none crosses the end of a span.
    fn copy(&self, block: &Block, target: &[Span]) {
        let (mut index, mut start) = (0, 0u64);
        for fragment in block.fragments() {
            while fragment.target >= start + target[index].len() as u64 {
                start += target[index].len() as u64;
                index += 1;
            }
            let length = fragment.length as usize;
            let at = usize::try_from(fragment.target - start).expect("inside a span");
            let source = self.span().part(fragment.source as usize, length).expect("the block was checked");
            source.copy_span_to(target[index].part(at, length).expect("the block was checked"));
        }
    }
}

/// The offsets at which the spans end: all but the last as a list, then the last.
fn boundaries(target: &[Span]) -> (Vec<u64>, u64) {
    let mut end = 0;
    let mut cuts = Vec::new();
    for span in target {
        if end > 0 {
            cuts.push(end);
        }
        end += span.len() as u64;
    }
    (cuts, end)
}

fn part(memory: &Mapping, piece: Piece) -> Span {
    memory.span().part(piece.offset as usize, piece.length as usize).expect("a piece lies in the buffer")
}

/// A bounce buffer, with the way in which the current answer is taken out.
pub struct Unpacking {
    bounce: Bounce,
    /// Whether the caller takes the current answer out of the bounce buffer in blocks.
    takes_blocks: bool,
}

/// A connected, authenticated TCP connection that unpacks its answers from a bounce buffer and never blocks.
pub type TcpxDriven = TcpConnection<Unpacking>;

impl TcpxDriven {
    /// Connects and performs the handshake; this blocks.
    ///
    /// # Errors
    /// As [`TcpLane::connect`], `Unreachable` if there is no memory for the bounce buffer, and `BadArgument` if this
    /// process has certificate files.
    pub fn connect(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        options: &ConnectOptions,
        tcpx: TcpxOptions,
    ) -> Result<Self, TransportError> {
        let unreachable = |cause| TransportError::Unreachable { peer: label.to_owned(), cause };
        let bounce = Bounce::new(tcpx).map_err(unreachable)?;
        // Blocks are gathered from the buffer as they came, so nothing may be compressed.
        let identity = identity.clone().with_compression(Compression::Off);
        let tcp = TcpLane::connect(address, label, &identity, options)?.connection;
        if identity.speaks_tls() {
            return Err(TransportError::BadArgument(format!(
                "tcpx cannot be used with TLS, which this process requires; unset {} or do not use tcpx",
                tls::VARIABLES
            )));
        }
        Ok(tcp.with_receiver(Unpacking { bounce, takes_blocks: false }))
    }

    /// Takes heads and bodies out of the buffer while their destinations are known. Returns whether anything moved.
    fn take(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        let mut moved = false;
        loop {
            if self.body.is_none() {
                // A waiting thread says where an answer goes only when its turn comes, and takes one answer at a time.
                let waits = moved && self.requests.oldest().is_some_and(Waiting::is_waited_on);
                if waits || self.requests.oldest().is_none() || self.receiver.bounce.waiting() < HEADER_BYTES {
                    return Ok(moved);
                }
                let mut head = [0; HEADER_BYTES];
                self.receiver.bounce.take_bytes(&mut head);
                self.body = Some(self.requests.answer(&head).map_err(|cause| self.garbage(cause))?);
                moved = true;
            }
            let before = self.body.as_ref().map_or(0, |body| body.done);
            let complete = self.take_body(finished);
            moved |= complete || self.body.as_ref().is_some_and(|body| body.done > before);
            if !complete {
                return Ok(moved);
            }
        }
    }

    /// Takes waiting bytes of the current body. Returns whether that completed it.
    fn take_body(&mut self, finished: &mut Vec<Finished>) -> bool {
        let body = self.body.as_mut().expect("a body is under way");
        match &mut body.sink {
            Sink::Spans if self.receiver.takes_blocks => {}
            Sink::Spans => {
                let front = self.requests.oldest().expect("a body belongs to the oldest");
                body.done = self.receiver.bounce.unpack(&front.into, body.done, body.total);
            }
            Sink::Collect(bytes) => body.done += self.receiver.bounce.take_bytes(&mut bytes[body.done..]),
            Sink::Drop => body.done += self.receiver.bounce.drop_bytes(body.total - body.done),
        }
        self.end_if_complete(finished)
    }

    fn end_if_complete(&mut self, finished: &mut Vec<Finished>) -> bool {
        let Some(body) = self.body.take_if(|body| body.is_complete()) else { return false };
        finished.extend(self.requests.end(body));
        self.receiver.takes_blocks = false;
        true
    }
}

impl Receiver for Unpacking {
    const TRANSPORT: &'static str = "tcpx";

    /// Processes what is in the buffer, or else receives once and processes that. Returns whether anything moved.
    fn receive(
        connection: &mut TcpxDriven,
        finished: &mut Vec<Finished>,
        budget: &mut usize,
        wait: Wait,
    ) -> Result<bool, TransportError> {
        if connection.take(finished)? {
            return Ok(true);
        }
        if !connection.receiver.bounce.has_room() {
            // The caller holds the slots of its blocks, and nothing more can be received until it gives them back.
            return Err(TransportError::BadArgument(
                "the bounce buffer is full; release its blocks before requesting more".into(),
            ));
        }
        match connection.receiver.bounce.receive(&mut connection.stream, wait) {
            Ok(0) => return Err(connection.disconnected("receiving", None)),
            Ok(got) => *budget = budget.saturating_sub(got),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return Ok(false);
            }
            Err(error) => return Err(connection.disconnected("receiving", Some(error))),
        }
        connection.take(finished)?;
        Ok(true)
    }
}

/// The next part of the current answer.
#[derive(Debug)]
pub enum Taken {
    /// A block, and the slot to give back once it is gathered.
    Block(Slot, Block),
    /// The bounce buffer or the slot table is full: give back the oldest slot first. Until then the peer waits.
    Full,
    /// The whole answer has been taken.
    Complete,
}

/// A connected, authenticated TCP connection that receives into a bounce buffer, for a thread that waits.
pub type TcpxLane = BlockingLane<Unpacking>;

impl TcpxLane {
    /// Connects as [`crate::TcpLane`] does.
    ///
    /// # Errors
    /// As [`TcpxDriven::connect`].
    pub fn connect(
        address: SocketAddr,
        label: &str,
        identity: &Identity,
        options: &ConnectOptions,
        tcpx: TcpxOptions,
    ) -> Result<Self, TransportError> {
        let driven = TcpxDriven::connect(address, label, identity, options, tcpx)?;
        Ok(Self::over(driven, Spin::new(options.spin)))
    }

    /// The bounce buffer, for a device that gathers from it. It exists as long as the lane.
    pub fn bounce(&self) -> Span {
        self.connection.receiver.bounce.span()
    }

    /// Receives only the head of the oldest answer; its payload is then taken with [`TcpxLane::take`].
    ///
    /// # Errors
    /// As [`crate::Lane::begin`].
    pub fn begin_blocks(&mut self, deadline: Instant) -> Result<Reply, TransportError> {
        self.turn()?;
        // Accept any length: a caller that takes blocks bounds each by its own target.
        self.connection.requests.oldest_mut().expect("it is outstanding").expected = usize::MAX;
        self.connection.receiver.takes_blocks = true;
        let received = self.receive(deadline, |body| !body.is_refusal());
        if let Err(error) = received {
            self.connection.receiver.takes_blocks = false;
            return Err(error);
        }
        match self.take_outcome() {
            Some(Outcome::Done(header, _)) => Ok(Reply { header, filled: 0 }),
            Some(Outcome::Refused(refusal)) => Err(self.refused(refusal)),
            None => {
                let body = self.connection.body.as_ref().expect("it has begun");
                Ok(Reply { header: body.header, filled: 0 })
            }
        }
    }

    /// Bytes of the current answer that were not taken yet.
    pub fn remaining(&self) -> usize {
        self.connection.body.as_ref().map_or(0, |body| body.total - body.done)
    }

    /// Waits for the next block of the current answer, for offset `at` in a target of `target_bytes`.
    ///
    /// # Errors
    /// The lane broke; `BadArgument` if the bytes do not fit into the target.
    pub fn take(&mut self, at: u64, target_bytes: u64, deadline: Instant) -> Result<Taken, TransportError> {
        loop {
            let wanted = self.remaining();
            if wanted == 0 {
                return Ok(Taken::Complete);
            }
            match carve(&mut self.connection.receiver.bounce.pool, wanted as u64, at, target_bytes, &[]) {
                Ok(Carved::Block(slot, block)) => {
                    let body = self.connection.body.as_mut().expect("a body is under way");
                    body.done += usize::try_from(block.total_bytes()).expect("at most 4 MiB");
                    self.connection.end_if_complete(&mut Vec::new());
                    return Ok(Taken::Block(slot, block));
                }
                Ok(Carved::Held) => return Ok(Taken::Full),
                Ok(Carved::Nothing) if !self.connection.receiver.bounce.has_room() => return Ok(Taken::Full),
                Ok(Carved::Nothing) => self.receive_once(deadline)?,
                Err(error) => return Err(TransportError::BadArgument(error.to_string())),
            }
        }
    }

    /// Takes back the slot of a block that was gathered.
    ///
    /// # Errors
    /// `BadArgument` if it is not the oldest one held; nothing changes then.
    pub fn give_back(&mut self, slot: Slot) -> Result<(), TransportError> {
        let pool = &mut self.connection.receiver.bounce.pool;
        pool.give_back(slot).map_err(|error| TransportError::BadArgument(error.to_string()))
    }
}
