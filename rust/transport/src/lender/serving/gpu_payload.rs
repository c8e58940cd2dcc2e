//! Serves GPU memory: payload passes through pinned buffers, and the GPU copies one while the socket uses the other.
//!
//! Every copy is awaited before the thread turns to other connections, so a withdrawal never waits for a peer.

use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::sync::Arc;

use weft_cuda::{Copying, CudaError, STAGED_BYTES, Staged};
use weft_sys::memory::{Span, Spans};
use weft_sys::socket::{self, Wait};
use weft_wire::{Code, Refusal};

use super::incoming_writes::{Landed, Landing, Target};
use super::strided_writes::StridedLanding;
use crate::Extent;
use crate::lender::attachment_generation::Stay;

/// The payload of a write, on its way into host or GPU memory.
pub enum Incoming {
    /// Into memory that the socket writes to.
    Host(Landing),
    /// Into runs of such memory.
    Strided(StridedLanding),
    /// Into a GPU's.
    Gpu(GpuLanding),
}

impl Incoming {
    /// Starts with nothing received.
    pub fn new(target: Target) -> Self {
        match target.stride {
            Some(stride) => Self::Strided(StridedLanding::new(target, stride)),
            None if target.extent.is_on_gpu() => Self::Gpu(GpuLanding::new(target)),
            None => Self::Host(Landing::new(target)),
        }
    }

    /// The number of bytes still to come.
    pub fn left(&self) -> u64 {
        match self {
            Self::Host(landing) => landing.left(),
            Self::Strided(landing) => landing.left(),
            Self::Gpu(landing) => landing.left,
        }
    }

    /// Uses bytes that were received together with the head. Returns how many.
    pub fn take(&mut self, bytes: &[u8]) -> (usize, Landed) {
        match self {
            Self::Host(landing) => landing.take(bytes),
            Self::Strided(landing) => landing.take(bytes),
            Self::Gpu(landing) => landing.take(bytes),
        }
    }

    /// Whether it receives from the socket by itself; see [`Landing::is_in_place`].
    pub fn is_in_place(&self) -> bool {
        match self {
            Self::Host(landing) => landing.is_in_place(),
            Self::Strided(_) => false,
            Self::Gpu(_) => true,
        }
    }

    /// Receives what is in the socket.
    ///
    /// # Errors
    /// The socket's.
    pub fn receive(&mut self, stream: &TcpStream) -> io::Result<Landed> {
        match self {
            Self::Host(landing) => landing.receive(stream),
            Self::Strided(_) => unreachable!("runs are not received in place"),
            Self::Gpu(landing) => landing.receive(stream),
        }
    }
}

/// The parts of a request's memory that are still to be copied, in order.
struct Rest(VecDeque<Span>);

impl Rest {
    /// Takes the next `bytes`.
    fn take(&mut self, mut bytes: usize) -> Spans {
        let mut taken = Spans::new();
        while bytes > 0 {
            let Some(first) = self.0.front_mut() else { break };
            let length = first.len().min(bytes);
            taken.push(first.part(0, length).expect("at most the span"));
            bytes -= length;
            match first.part(length, first.len() - length) {
                Some(rest) if !rest.is_empty() => *first = rest,
                _ => drop(self.0.pop_front()),
            }
        }
        taken
    }
}

/// A write into GPU memory.
pub struct GpuLanding {
    target: Target,
    rest: Rest,
    /// Bytes that the socket still has to deliver.
    left: u64,
    buffer: Option<Arc<Staged>>,
    filled: usize,
    /// The copy of the previous buffer, with the pass that admits it to this memory.
    running: Option<(Copying, Stay)>,
}

impl GpuLanding {
    fn new(target: Target) -> Self {
        let spans = target.ranges.iter().map(|range| target.extent.part(*range).expect("checked with the request"));
        let rest = Rest(spans.collect());
        let left = target.ranges.iter().map(|range| range.length).sum();
        Self { target, rest, left, buffer: None, filled: 0, running: None }
    }

    /// The free part of the buffer that is being filled, no larger than what is to come.
    fn space(&mut self) -> Result<Span, Refusal> {
        if self.buffer.is_none() {
            self.buffer = Some(Staged::take().map_err(|error| gpu_failed(&error))?);
        }
        let whole = self.buffer.as_ref().expect("taken just now").space();
        let length = usize::try_from(self.left).unwrap_or(usize::MAX).min(whole.len() - self.filled);
        Ok(whole.part(self.filled, length).expect("a full buffer was handed to the GPU"))
    }

    fn take(&mut self, bytes: &[u8]) -> (usize, Landed) {
        let mut used = 0;
        while self.left > 0 && used < bytes.len() {
            let space = match self.space() {
                Ok(space) => space,
                Err(refusal) => return (used, Landed::Refused(refusal)),
            };
            let part = space.len().min(bytes.len() - used);
            space.copy_from(&bytes[used..used + part]);
            used += part;
            if let Err(refusal) = self.arrived(part) {
                return (used, Landed::Refused(refusal));
            }
        }
        (used, if self.left == 0 { Landed::All } else { Landed::Partial })
    }

    fn receive(&mut self, stream: &TcpStream) -> io::Result<Landed> {
        let space = match self.space() {
            Ok(space) => space,
            Err(refusal) => return Ok(Landed::Refused(refusal)),
        };
        // Meanwhile, the GPU copies the previous buffer.
        let received = socket::receive(stream, &[space], Wait::No);
        if let Err(refusal) = settle(&mut self.running) {
            self.left -= received.as_ref().map_or(0, |bytes| *bytes as u64);
            return Ok(Landed::Refused(refusal));
        }
        match received? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => Ok(match self.arrived(bytes) {
                Ok(()) if self.left == 0 => Landed::All,
                Ok(()) => Landed::Partial,
                Err(refusal) => Landed::Refused(refusal),
            }),
        }
    }

    /// Counts received bytes, and hands a full buffer to the GPU.
    fn arrived(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.left -= bytes as u64;
        self.filled += bytes;
        if self.filled < STAGED_BYTES && self.left > 0 {
            return Ok(());
        }
        settle(&mut self.running)?;
        let stay = self.target.extent.gate.stay(self.target.generation)?;
        self.target.extent.check_writer(self.target.writer.0, self.target.writer.1)?;
        let buffer = self.buffer.take().expect("it holds the bytes");
        let targets = self.rest.take(std::mem::take(&mut self.filled));
        let copying = buffer.scatter(&targets).map_err(|error| gpu_failed(&error))?;
        self.running = Some((copying, stay));
        // Confirm the write only once the GPU has its last bytes.
        if self.left == 0 { settle(&mut self.running) } else { Ok(()) }
    }
}

/// The rest of an answer from GPU memory. It is sent in parts; each part is staged while the previous one is sent.
pub struct GpuAnswer {
    extent: Arc<Extent>,
    generation: u64,
    rest: Rest,
    ahead: Option<(Arc<Staged>, usize)>,
    running: Option<(Copying, Stay)>,
}

impl GpuAnswer {
    /// Begins to stage the first part.
    ///
    /// # Errors
    /// The refusal to send instead.
    pub fn new(extent: &Arc<Extent>, generation: u64, parts: Spans) -> Result<Self, Refusal> {
        let rest = Rest(parts.into_iter().collect());
        let mut answer = Self { extent: Arc::clone(extent), generation, rest, ahead: None, running: None };
        answer.stage()?;
        Ok(answer)
    }

    /// Returns the next part, and begins to stage the one after it; `None` at the end. The caller must keep the buffer
    /// until its bytes are sent.
    ///
    /// # Errors
    /// The GPU failed, or the memory was withdrawn.
    pub fn next_part(&mut self) -> Result<Option<(Arc<Staged>, Span)>, Refusal> {
        self.settle()?;
        let Some((buffer, length)) = self.ahead.take() else { return Ok(None) };
        self.stage()?;
        let part = buffer.space().part(0, length).expect("it was staged there");
        Ok(Some((buffer, part)))
    }

    /// As [`GpuAnswer::next_part`], for an answer whose head was sent. The head said that all bytes would come, so a
    /// failure can only end the connection.
    pub fn next_part_begun(&mut self) -> io::Result<Option<(Arc<Staged>, Span)>> {
        self.next_part().map_err(|_| io::ErrorKind::ConnectionAborted.into())
    }

    /// Waits until the current part is staged.
    ///
    /// # Errors
    /// The GPU failed.
    pub fn settle(&mut self) -> Result<(), Refusal> {
        settle(&mut self.running)
    }

    fn stage(&mut self) -> Result<(), Refusal> {
        let sources = self.rest.take(STAGED_BYTES);
        if sources.is_empty() {
            return Ok(());
        }
        let stay = self.extent.gate.stay(self.generation)?;
        let buffer = Staged::take().map_err(|error| gpu_failed(&error))?;
        let copying = buffer.gather(&sources).map_err(|error| gpu_failed(&error))?;
        self.ahead = Some((buffer, sources.iter().map(|source| source.len()).sum()));
        self.running = Some((copying, stay));
        Ok(())
    }
}

fn gpu_failed(error: &CudaError) -> Refusal {
    Refusal::new(Code::Internal, error.to_string())
}

/// Waits for the running copy, if there is one, and only then leaves the gate.
fn settle(running: &mut Option<(Copying, Stay)>) -> Result<(), Refusal> {
    running.take().map_or(Ok(()), |(mut copying, _stay)| copying.wait().map_err(|error| gpu_failed(&error)))
}
