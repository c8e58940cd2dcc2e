//! A [`Duplex`] whose large writes travel by RDMA, if both ends have it.
//!
//! A shared range cannot be pinned, so the sender copies such bytes into a registered ring, and the receiver reads them there.
//! Their announcement takes their place in the TCP stream, which keeps all bytes in order. The stream consists of records:
//! a [`Kind`], a length of four bytes, and for `Inline` and `Offer` that many bytes.
//!
//! The awkward questions:
//! * What if the devices cannot reach each other? Nothing is staged until the peer has read the ring once as a test.
//! * What if the ring is full? The bytes go inline. So no end waits for the other, and they cannot deadlock.
//! * What if a read fails? The connection ends. The range sends its frames again on the next one, which stays on TCP for a while.
//! * What if all paths fail silently? A fault that waits for many members would wait for each one's timeout. [`Pause`] prevents that.

use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::duplex::Duplex;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;

use crate::connections::duplex::DuplexStream;
use crate::connections::input_buffer::InputBuffer;
use crate::connections::upgrade::{Staging, Upgrade};

/// Most bytes that one record announces or carries.
pub const STAGED_BYTES_MAX: usize = 256 << 10;
/// The size of each end's ring: space for a huge page and its frame.
pub const STAGING_BYTES: usize = 9 * STAGED_BYTES_MAX;
/// A shorter write has no page in it.
const STAGED_BYTES_MIN: usize = weft_wire::PAGE_BYTES as usize;
/// Several packets of the largest size, because a path with too small an MTU still carries short ones.
const TEST_BYTES: usize = 16 << 10;
const OFFER_BYTES_MAX: usize = 128;
const HEADER_BYTES: usize = 5;
/// Long enough for a page to visit every member of a range.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
enum Kind {
    /// The next bytes of the stream.
    Inline,
    /// The next bytes of the stream are the next ones in the sender's ring.
    Staged,
    /// The sender has read that many more bytes of the receiver's ring.
    Freed,
    /// The address of the sender's end. Each end sends it once at most.
    Offer,
    /// The sender has connected its end to the receiver's.
    Connected,
    /// The sender's test has succeeded.
    Readable,
    /// The receiver must stage nothing for [`PAUSE`].
    Pause,
}

/// The kinds by their numbers.
const KINDS: [Kind; 7] =
    [Kind::Inline, Kind::Staged, Kind::Freed, Kind::Offer, Kind::Connected, Kind::Readable, Kind::Pause];

/// Where the next bytes of the stream come from.
#[derive(Clone, Copy)]
enum Incoming {
    NextRecord,
    Inline(usize),
    Reading,
    Read(Span),
}

/// Returns the current upgrade for connections to the peer.
pub(crate) type FindUpgrade = Box<dyn Fn() -> Option<Arc<dyn Upgrade>> + Send>;

/// Until when all connections of a pager avoid RDMA, in both directions. The end of any connection that has used RDMA starts a
/// pause, because only the reader learns that a read was the cause. It does not use the clock for deadlines, which steps back after a
/// suspension and would lengthen the pause by as much.
pub(crate) struct Pause(Mutex<Instant>);

impl Default for Pause {
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

pub(crate) struct StagedDuplex {
    stream: DuplexStream,
    find_upgrade: FindUpgrade,
    pause: Arc<Pause>,
    /// The end of the last pause that one end has announced to the other.
    paused_until: Instant,
    /// This end, and the upgrade that made it.
    staging: Option<(Box<dyn Staging>, Arc<dyn Upgrade>)>,
    /// The peer's offer, until this end has connected to it.
    offer: Option<Vec<u8>>,
    /// How many bytes of its own ring this end has filled in all, and how many more it may. That is none before the peer's test.
    staged: u64,
    space: usize,
    /// How many bytes of the peer's ring this end has requested in all, and how many it has read without saying so.
    requested: u64,
    unreported: usize,
    incoming: Incoming,
    input: InputBuffer,
    /// Records, of which the first `sent` bytes are gone.
    output: Vec<u8>,
    sent: usize,
}

impl StagedDuplex {
    pub fn new(stream: DuplexStream, find_upgrade: FindUpgrade, pause: Arc<Pause>) -> Self {
        Self {
            stream,
            find_upgrade,
            pause,
            paused_until: Instant::now(),
            staging: None,
            offer: None,
            staged: 0,
            space: 0,
            requested: 0,
            unreported: 0,
            incoming: Incoming::NextRecord,
            input: InputBuffer::new(),
            output: Vec::new(),
            sent: 0,
        }
    }

    fn staging(&mut self) -> io::Result<&mut dyn Staging> {
        self.staging.as_mut().map(|(staging, _)| &mut **staging as _).ok_or_else(malformed)
    }

    fn put(&mut self, kind: Kind, length: usize, bytes: &[u8]) {
        self.output.push(kind as u8);
        self.output.extend_from_slice(&u32::try_from(length).expect("no longer than a ring").to_le_bytes());
        self.output.extend_from_slice(bytes);
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.sent < self.output.len() {
            self.sent += self.stream.send(&self.output[self.sent..])?;
        }
        self.output.clear();
        self.sent = 0;
        Ok(())
    }

    /// Tells the peer of a new pause, ahead of any request for a page.
    fn announce_pause(&mut self) {
        let until = *self.pause.0.lock_unpoisoned();
        if until > self.paused_until && until > Instant::now() {
            self.paused_until = until;
            self.put(Kind::Pause, 0, &[]);
        }
    }

    fn connect_if_offered(&mut self) -> io::Result<()> {
        if let Some(offer) = self.offer.take_if(|_| self.staging.is_some()) {
            self.staging()?.connect(&offer)?;
            self.put(Kind::Connected, 0, &[]);
        }
        Ok(())
    }

    /// Takes the result of a read that has ended.
    fn collect(&mut self) -> io::Result<()> {
        let Some((staging, _)) = &mut self.staging else { return Ok(()) };
        match (staging.finish_read()?, self.incoming) {
            (None, _) => {}
            (Some(bytes), Incoming::Reading) => {
                self.unreported += bytes.len();
                self.incoming = Incoming::Read(bytes);
            }
            (Some(_), _) => self.put(Kind::Readable, 0, &[]),
        }
        Ok(())
    }

    /// Handles the next record, and returns whether it had arrived.
    fn take_record(&mut self) -> io::Result<bool> {
        let InputBuffer { input, start, end } = &mut self.input;
        let Some((&[kind, a, b, c, d], rest)) = input[*start..*end].split_first_chunk::<HEADER_BYTES>() else {
            return Ok(false);
        };
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        let offset = (self.requested % STAGING_BYTES as u64) as usize;
        match KINDS.get(usize::from(kind)).ok_or_else(malformed)? {
            Kind::Inline if length > 0 => self.incoming = Incoming::Inline(length),
            Kind::Staged if (1..=STAGED_BYTES_MAX.min(STAGING_BYTES - offset)).contains(&length) => {
                self.staging()?.start_read(offset, length)?;
                self.requested += length as u64;
                self.incoming = Incoming::Reading;
            }
            Kind::Freed if self.space + length <= STAGING_BYTES => self.space += length,
            Kind::Offer if length <= OFFER_BYTES_MAX => {
                let Some(offer) = rest.get(..length) else { return Ok(false) };
                self.offer = Some(offer.to_vec());
                *start += length;
                self.connect_if_offered()?;
            }
            Kind::Connected => self.staging()?.start_read(0, TEST_BYTES)?,
            Kind::Readable if self.staged == 0 => self.space = STAGING_BYTES,
            Kind::Pause => self.paused_until = Instant::now() + PAUSE,
            _ => return Err(malformed()),
        }
        self.input.start += HEADER_BYTES;
        self.collect().map(|()| true)
    }

    /// Copies the bytes of the stream that have arrived, and returns how many.
    fn deliver(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            let (rest, InputBuffer { input, start, end }) = (&mut into[done..], &mut self.input);
            match self.incoming {
                Incoming::Inline(length) if start < end => {
                    let count = length.min(rest.len()).min(*end - *start);
                    rest[..count].copy_from_slice(&input[*start..][..count]);
                    *start += count;
                    done += count;
                    self.incoming =
                        if count < length { Incoming::Inline(length - count) } else { Incoming::NextRecord };
                }
                Incoming::Read(bytes) => {
                    let count = bytes.len().min(rest.len());
                    bytes.copy_to(&mut rest[..count]);
                    done += count;
                    let left = bytes.part(count, bytes.len() - count).filter(|left| !left.is_empty());
                    self.incoming = left.map_or(Incoming::NextRecord, Incoming::Read);
                }
                Incoming::NextRecord => {
                    if !self.take_record()? {
                        break;
                    }
                }
                Incoming::Inline(_) | Incoming::Reading => break,
            }
        }
        Ok(done)
    }
}

impl Duplex for StagedDuplex {
    fn send(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        if bytes.is_empty() {
            return self.stream.send(&[]);
        }
        // The report costs no packet of its own: whoever stages a page soon gets another request, or a reply.
        if let freed @ 1.. = std::mem::take(&mut self.unreported) {
            self.put(Kind::Freed, freed, &[]);
        }
        self.announce_pause();
        let mut count = bytes.len().min(STAGED_BYTES_MAX);
        if count.min(self.space) >= STAGED_BYTES_MIN && Instant::now() >= self.paused_until {
            let offset = (self.staged % STAGING_BYTES as u64) as usize;
            count = count.min(self.space).min(STAGING_BYTES - offset);
            self.staging()?.stage(offset, &bytes[..count]);
            self.staged += count as u64;
            self.space -= count;
            self.put(Kind::Staged, count, &[]);
        } else {
            self.put(Kind::Inline, count, &bytes[..count]);
        }
        match self.flush() {
            Err(error) if !matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Err(error),
            _ => Ok(count),
        }
    }

    fn receive(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.collect()?;
        loop {
            match (self.deliver(into)?, self.incoming) {
                (0, Incoming::Reading) => return Err(ErrorKind::WouldBlock.into()),
                (0, _) => {}
                (count, _) => return Ok(count),
            }
            let InputBuffer { input, start, end } = &mut self.input;
            input.copy_within(*start..*end, 0);
            (*start, *end) = (0, *end - *start);
            *end += self.stream.receive(&mut input[*end..])?;
        }
    }

    fn review(&mut self) -> io::Result<()> {
        match (&self.staging, (self.find_upgrade)()) {
            (None, None) => Ok(()),
            (None, Some(upgrade)) => {
                let Some(staging) = upgrade.staging(self.stream.peer()) else { return Ok(()) };
                let offer = staging.address();
                self.put(Kind::Offer, offer.len(), &offer);
                self.staging = Some((staging, upgrade));
                self.connect_if_offered()
            }
            (Some((_, used)), Some(upgrade)) if Arc::ptr_eq(used, &upgrade) => Ok(()),
            (Some(_), _) => Err(io::Error::other("one of the two RDMA devices has changed, or is no longer used")),
        }
    }

    fn is_unflushed(&self) -> bool {
        !self.output.is_empty() || self.stream.is_unflushed()
    }

    fn is_drained(&self) -> bool {
        self.input.end < self.input.input.len() && self.stream.is_drained()
    }

    fn device(&self) -> Option<BorrowedFd<'_>> {
        self.staging.as_ref().map(|(staging, _)| staging.as_fd())
    }

    fn deadline(&self) -> Option<Instant> {
        self.staging.as_ref()?.0.deadline()
    }
}

impl AsFd for StagedDuplex {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl Drop for StagedDuplex {
    fn drop(&mut self) {
        if self.staged > 0 || self.requested > 0 {
            *self.pause.0.lock_unpoisoned() = Instant::now() + PAUSE;
        }
    }
}

fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "a pager has sent an invalid record")
}
