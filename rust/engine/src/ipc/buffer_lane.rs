//! Reads and writes buffers of another process on this host: a lane whose requests are single copies, made by the
//! calling thread.
//!
//! Reads of mapped memory are plain copies; for the rest, the kernel copies between the two processes.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_cuda::SharedMemory;
use weft_sys::local_peer::{RECORD_BYTES_MAX, Remote, read_memory, user, write_memory};
use weft_sys::memory::Span;
use weft_sys::readiness::Interest;
use weft_transport::{Driven, Finished, Forgotten, Outcome, Payload, PeerIdentity, Submission, TransportError};
use weft_wire::{Code, Header, Kind, Range, Refusal};

use crate::ipc::asking_for_access::{self, Granted};
use crate::ipc::mapped_buffers::{self, LocalPeer, MappedBuffer, ReadOutcome};
use crate::ipc::sharing_server::AttachRequest;
use crate::ipc::{GPU_INDEX, Watch};
use crate::link::FastTransport;

/// Most bytes copied in one turn, because other lanes of the same driver wait meanwhile.
const TURN_BYTES_MAX: u64 = 4 << 20;

/// Connects to a process of the same user on this host.
pub struct IpcTransport {
    socket: String,
    peer: PeerIdentity,
    now_ms: fn() -> u64,
    watch: Arc<Watch>,
}

impl IpcTransport {
    /// The process that listens under this name; `unmapping` releases mappings of its memory when they expire.
    pub fn new(socket: String, peer: PeerIdentity, now_ms: fn() -> u64, watch: Arc<Watch>) -> Self {
        Self { socket, peer, now_ms, watch }
    }

    fn unreachable(&self, cause: io::Error) -> TransportError {
        TransportError::Unreachable { peer: self.peer.name.clone(), cause }
    }

    fn connect(&self, deadline: Instant) -> io::Result<IpcLane> {
        let met = asking_for_access::connect_owner(&self.socket, self.peer.incarnation, deadline)?;
        if met.who.user != user() || met.who.process <= 0 {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        // The first copy shows whether the kernel allows copying, and that this process is the one that made the counter page.
        let mut seen = [0u8; 8];
        let word = [Remote { base: met.word_at, length: 8 }];
        read_memory(met.who.process, &word, &[Span::of(&mut seen)]).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => io::Error::new(
                error.kind(),
                "the kernel does not let processes read each other's memory (kernel.yama.ptrace_scope, or a sandbox)",
            ),
            _ => error,
        })?;
        if u64::from_le_bytes(seen) != met.word {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(IpcLane {
            process: met.who.process,
            word: met.word,
            word_at: met.word_at,
            local_peer: Arc::new(LocalPeer::new(met.connection, met.counter_page)),
            watch: Arc::clone(&self.watch),
            peer: self.peer.clone(),
            now_ms: self.now_ms,
            asking: VecDeque::new(),
            unsent: VecDeque::new(),
            copies: VecDeque::new(),
            attached: Vec::new(),
            open: true,
        })
    }
}

impl FastTransport for IpcTransport {
    fn dial(&self, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        match self.connect(deadline) {
            Ok(lane) => Ok(Box::new(lane)),
            Err(cause) => Err(self.unreachable(cause)),
        }
    }

    fn transport(&self) -> &'static str {
        "ipc"
    }

    fn reaches_extents(&self) -> bool {
        false
    }
}

/// An attached buffer of the local peer, with its mapping if there is one.
struct Attached {
    granted: Granted,
    shown: Option<Arc<MappedBuffer>>,
}

impl Attached {
    /// Whether a range lies in it.
    fn has(&self, range: &Range) -> bool {
        range.length > 0 && range.end().is_some_and(|end| end <= self.granted.length)
    }

    /// Whether the kernel can copy from it. Extents can only be mapped.
    fn has_address(&self) -> bool {
        self.granted.base != 0
    }

    /// A range of it, in the local peer's addresses.
    fn remote(&self, range: &Range) -> Remote {
        let length = usize::try_from(range.length).expect("a frame is at most 64 MiB");
        Remote { base: self.granted.base + range.offset, length }
    }
}

struct IpcLane {
    local_peer: Arc<LocalPeer>,
    watch: Arc<Watch>,
    process: i32,
    /// The word on the counter page, and its address in the owner's memory.
    word: u64,
    word_at: u64,
    peer: PeerIdentity,
    now_ms: fn() -> u64,
    /// Attach requests sent and not answered, without a number if they were cancelled.
    asking: VecDeque<(Option<u64>, Vec<u8>)>,
    /// Attach requests not sent yet.
    unsent: VecDeque<(u64, Vec<u8>)>,
    copies: VecDeque<Submission>,
    attached: Vec<Attached>,
    open: bool,
}

impl IpcLane {
    fn lost(&mut self, doing: &'static str, cause: Option<io::Error>) -> TransportError {
        self.open = false;
        TransportError::Disconnected { peer: self.peer.name.clone(), doing, cause }
    }

    fn ask(&mut self) -> Result<bool, TransportError> {
        let mut moved = false;
        while let Some((id, record)) = self.unsent.pop_front() {
            match self.local_peer.connection.send(&record, None) {
                Ok(()) => {
                    self.asking.push_back((Some(id), record));
                    moved = true;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.unsent.push_front((id, record));
                    break;
                }
                Err(error) => return Err(self.lost("attaching", Some(error))),
            }
        }
        Ok(moved)
    }

    fn receive_record(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        let mut record = [0u8; RECORD_BYTES_MAX];
        let (length, descriptor) = match self.local_peer.connection.receive(&mut record) {
            Ok((0, _)) => return Err(self.lost("waiting for a response", None)),
            Ok(received) => received,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(self.lost("waiting for a response", Some(error))),
        };
        let Some((asked, question)) = self.asking.pop_front() else {
            return Err(self.lost("receiving an unexpected response", None));
        };
        let outcome = match asking_for_access::granted(&record[..length]) {
            Some(Ok(granted)) => {
                let views = self.attached.iter().filter(|attached| attached.shown.is_some()).count();
                let shown = descriptor
                    .filter(|_| mapped_buffers::may_map(views))
                    .and_then(|descriptor| self.watch.map(&self.local_peer, &granted, descriptor, 0));
                self.attached.push(Attached { granted, shown });
                let mut header = Header::new(Kind::Reply, 0);
                header.handle = self.attached.len() as u64;
                header.offset = granted.length;
                Outcome::Done(header, Vec::new())
            }
            Some(Err(refusal)) if refusal.code == Code::NotSupported && weft_cuda::is_loaded() => {
                // It may be a GPU's memory, which this process can open too.
                match (asked, as_gpu_memory(question)) {
                    (Some(id), Some(again)) => {
                        self.unsent.push_front((id, again));
                        return Ok(true);
                    }
                    _ => Outcome::Refused(refusal),
                }
            }
            Some(Err(refusal)) => Outcome::Refused(refusal),
            None => return Err(self.lost("reading an invalid response", None)),
        };
        if let Some(id) = asked {
            finished.push(Finished { id, outcome });
        }
        Ok(true)
    }

    /// The buffer of a handle, if it may be used for this now.
    fn attached(&self, handle: u64, write: bool) -> Result<&Attached, Refusal> {
        let index = usize::try_from(handle).ok().and_then(|handle| handle.checked_sub(1));
        let Some(attached) = index.and_then(|index| self.attached.get(index)) else {
            return Err(Refusal::new(Code::UnknownHandle, format!("handle {handle} is unknown")));
        };
        if write && !attached.granted.writable {
            return Err(Refusal::new(Code::ReadOnly, "the advert is read-only"));
        }
        if (self.now_ms)() >= attached.granted.expires_at_ms {
            return Err(Refusal::new(Code::GrantExpired, "the advert has expired"));
        }
        Ok(attached)
    }

    /// Performs one copy. After a refusal the lane stays usable.
    fn copy(&self, submission: &Submission) -> io::Result<Outcome> {
        let header = &submission.header;
        let write = header.kind == Kind::Write;
        let attached = match self.attached(header.handle, write) {
            Ok(attached) => attached,
            Err(refusal) => return Ok(Outcome::Refused(refusal)),
        };
        let single = [Range { offset: header.offset, length: header.length }];
        let ranges = if submission.ranges.is_empty() { &single[..] } else { &submission.ranges };
        if let Some(range) = ranges.iter().find(|range| !attached.has(range)) {
            let detail = format!(
                "bytes {}..{} are outside the buffer, which has {} bytes",
                range.offset,
                range.offset.saturating_add(range.length),
                attached.granted.length
            );
            return Ok(Outcome::Refused(Refusal::new(Code::OutOfRange, detail)));
        }
        let spans: &[Span] = match &submission.payload {
            Payload::Spans(spans) if write => spans,
            _ => &submission.into,
        };
        if let Some(gpu) = &attached.granted.gpu {
            return self.copy_by_gpu(attached, gpu, write, ranges, spans);
        }
        if self.move_ranges(attached, write, ranges, spans)? {
            return Ok(Outcome::Done(Header::new(Kind::Reply, 0), Vec::new()));
        }
        Ok(self.taken_back())
    }

    fn taken_back(&self) -> Outcome {
        let detail = format!("{} revoked this memory, or it is no longer mapped", self.peer.name);
        Outcome::Refused(Refusal::new(Code::ExtentLost, detail))
    }

    /// Lets a GPU copy from or to the local peer's GPU memory, while counted as inside the buffer's slot.
    fn copy_by_gpu(
        &self,
        attached: &Attached,
        gpu: &SharedMemory,
        write: bool,
        ranges: &[Range],
        spans: &[Span],
    ) -> io::Result<Outcome> {
        let ranges: Vec<(u64, usize)> =
            ranges.iter().map(|range| (range.offset, attached.remote(range).length)).collect();
        let (gate, inside) = self.local_peer.counter_page.slot(attached.granted.slot);
        // The order matters as in `copy_by_kernel`.
        inside.fetch_add(1, Ordering::SeqCst);
        let copied = if gate.load(Ordering::SeqCst) != attached.granted.gate {
            Ok(self.taken_back())
        } else if self.local_peer.connection.is_over() {
            Err(io::ErrorKind::ConnectionReset.into())
        } else {
            let is_own = u32::try_from(self.process).is_ok_and(|process| process == std::process::id());
            Ok(match gpu.copy(&ranges, spans, write, is_own.then_some(attached.granted.base)) {
                Ok(()) => Outcome::Done(Header::new(Kind::Reply, 0), Vec::new()),
                // Everything can also go over TCP.
                Err(error) => Outcome::Refused(Refusal::new(Code::NotSupported, error.to_string())),
            })
        };
        inside.fetch_sub(1, Ordering::SeqCst);
        copied
    }

    /// Copies ranges that lie in the buffer. Returns `false` if the buffer was taken back, or can no longer be reached
    /// from here.
    fn move_ranges(&self, attached: &Attached, write: bool, ranges: &[Range], spans: &[Span]) -> io::Result<bool> {
        if !write && let Some(shown) = &attached.shown {
            match self.local_peer.read(shown, ranges, spans) {
                ReadOutcome::Seen => return Ok(true),
                ReadOutcome::TakenBack => return Ok(false),
                ReadOutcome::Gone => return Err(io::ErrorKind::ConnectionReset.into()),
                ReadOutcome::Unmapped => {}
            }
        }
        if !attached.has_address() {
            return Ok(false);
        }
        if let ([range], [span]) = (ranges, spans) {
            return self.copy_by_kernel(attached, write, &mut [attached.remote(range), NOTHING], &mut [*span, *span]);
        }
        let mut remote: Vec<Remote> = ranges.iter().map(|range| attached.remote(range)).collect();
        remote.push(NOTHING);
        let mut local = spans.to_vec();
        local.extend(spans.last().copied());
        self.copy_by_kernel(attached, write, &mut remote, &mut local)
    }

    /// Lets the kernel copy, while counted as inside the buffer's slot. Both lists have one free entry at the end.
    /// Returns `false` as `move_ranges` does.
    fn copy_by_kernel(
        &self,
        attached: &Attached,
        write: bool,
        remote: &mut [Remote],
        local: &mut [Span],
    ) -> io::Result<bool> {
        // After a process ends, another may get its process id. A read therefore fetches the owner's word in the same
        // copy, which proves that the memory is still the owner's. A write checks the connection, whose end the kernel
        // reports.
        let mut word = [0u8; 8];
        let (remotes, locals) = (remote.len() - 1, local.len() - 1);
        remote[remotes] = Remote { base: self.word_at, length: word.len() };
        local[locals] = Span::of(&mut word);
        let (gate, inside) = self.local_peer.counter_page.slot(attached.granted.slot);
        // Count this copy before reading the gate: then an owner that closes the gate either is noticed here or sees
        // this copy inside.
        inside.fetch_add(1, Ordering::SeqCst);
        let result = if gate.load(Ordering::SeqCst) != attached.granted.gate {
            Ok(false)
        } else if write && self.local_peer.connection.is_over() {
            Err(io::ErrorKind::ConnectionReset.into())
        } else if write {
            write_memory(self.process, &remote[..remotes], &local[..locals]).map(|()| true)
        } else {
            read_memory(self.process, remote, local).map(|()| true)
        };
        inside.fetch_sub(1, Ordering::SeqCst);
        if !write && matches!(result, Ok(true)) && u64::from_le_bytes(word) != self.word {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        result
    }
}

/// The same attach request for GPU memory; `None` if it was one.
fn as_gpu_memory(mut question: Vec<u8>) -> Option<Vec<u8>> {
    let index = question.first_chunk_mut::<4>()?;
    let is_first = *index != GPU_INDEX.to_le_bytes();
    *index = GPU_INDEX.to_le_bytes();
    is_first.then_some(question)
}

/// A free entry in a list of the local peer's memory.
const NOTHING: Remote = Remote { base: 0, length: 0 };

impl Driven for IpcLane {
    fn submit(&mut self, submission: Submission) {
        if submission.header.kind == Kind::Open
            && let Payload::Owned(opening) = &submission.payload
        {
            let (index, life) = (submission.header.offset, submission.header.tag);
            // An index out of range is refused by the local peer, like any extent that does not exist.
            let asked = AttachRequest { index: u32::try_from(index).unwrap_or(u32::MAX), life, opening };
            self.unsent.push_back((submission.id, asked.encode()));
        } else {
            self.copies.push_back(submission);
        }
    }

    fn advance(&mut self, finished: &mut Vec<Finished>) -> Result<bool, TransportError> {
        if !self.open {
            return Err(TransportError::Closed { peer: self.peer.name.clone() });
        }
        let mut moved = self.ask()?;
        if !self.asking.is_empty() || self.copies.is_empty() {
            moved |= self.receive_record(finished)?;
        }
        let mut copied = 0;
        while copied < TURN_BYTES_MAX
            && let Some(submission) = self.copies.pop_front()
        {
            copied += submission.header.length;
            let outcome = match submission.header.kind {
                Kind::Read | Kind::Write => match self.copy(&submission) {
                    Ok(outcome) => outcome,
                    Err(error) => return Err(self.lost("copying its memory", Some(error))),
                },
                _ => Outcome::Refused(Refusal::new(Code::NotSupported, "this lane only moves bytes")),
            };
            finished.push(Finished { id: submission.id, outcome });
            moved = true;
        }
        Ok(moved)
    }

    fn try_move_now(&mut self, kind: Kind, handle: u64, offset: u64, span: Span) -> bool {
        if !self.open || !self.copies.is_empty() || !self.unsent.is_empty() || !self.asking.is_empty() {
            return false;
        }
        let write = kind == Kind::Write;
        let range = Range { offset, length: span.len() as u64 };
        match self.attached(handle, write) {
            Ok(attached) if attached.has(&range) && attached.granted.gpu.is_none() => {
                matches!(self.move_ranges(attached, write, &[range], &[span]), Ok(true))
            }
            _ => false,
        }
    }

    fn forget(&mut self, id: u64) -> Forgotten {
        if let Some(index) = self.copies.iter().position(|submission| submission.id == id) {
            self.copies.remove(index);
            return Forgotten::Unsent;
        }
        if let Some(index) = self.unsent.iter().position(|(unsent, _)| *unsent == id) {
            self.unsent.remove(index);
            return Forgotten::Unsent;
        }
        if let Some((asked, _)) = self.asking.iter_mut().find(|(asked, _)| *asked == Some(id)) {
            *asked = None;
            return Forgotten::Sent;
        }
        Forgotten::Unknown
    }

    fn outstanding(&self) -> usize {
        self.copies.len() + self.unsent.len() + self.asking.len()
    }

    fn readiness(&self) -> Option<(BorrowedFd<'_>, Interest)> {
        if !self.copies.is_empty() {
            return None;
        }
        Some((self.local_peer.connection.as_fd(), Interest { readable: true, writable: !self.unsent.is_empty() }))
    }

    fn reaches_extents(&self) -> bool {
        false
    }

    fn takes_gpu_memory(&self, handle: u64) -> bool {
        self.attached(handle, false).is_ok_and(|attached| attached.granted.gpu.is_some())
    }

    fn transport(&self) -> &'static str {
        "ipc"
    }

    fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    fn close(&mut self) {
        self.open = false;
        self.copies.clear();
        self.attached.clear();
    }
}
