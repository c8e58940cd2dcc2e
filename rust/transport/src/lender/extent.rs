//! One extent as a server serves it, with a record of which pages were ever written.
//!
//! An extent is memory this machine lends (reserved before it is announced) or a window of a process on this machine.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, RwLockReadGuard};

use twox_hash::XxHash3_64;
use weft_sys::clock;
use weft_sys::lent_memory::{Haste, LentMemory};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, Span};
use weft_sys::parcel::{Parcel, Unpacking};
use weft_sys::slots::Slot;
use weft_wire::{Code, Range, Refusal, STRIPE_BYTES, Stride, Unflushed};

use crate::lender::attachment_generation::{DRAIN_MAX, Gate};
use crate::lender::backlog::Backlog;
use crate::lender::partial_pages::{FILL_BYTES_MAX, PartialPages};
use crate::lender::undo_log::{Content, UndoLog};
use crate::lender::undo_log_file::{InheritedFiles, UndoLogFile};
use crate::lender::writers::Writers;

/// The state of a page, as the owner of the memory reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageState {
    /// It has content.
    Present,
    /// It was never written.
    Zero,
    /// Another node holds it.
    Elsewhere,
}

/// How the owner of memory describes its pages, if the memory is not the server's own.
pub trait Pages: Send + Sync {
    /// The state of one page, counted from the start of the memory.
    fn state(&self, page: u64) -> PageState;
    /// The memory; it stays mapped for as long as this object exists.
    fn span(&self) -> Span;
    /// Whether every page always has content, so that pages need not be checked one by one.
    fn is_plain(&self) -> bool {
        false
    }
    /// Whether it is a GPU's memory, which no system call and no CPU may touch.
    fn is_on_gpu(&self) -> bool {
        false
    }
    /// Of memory that is not plain: the bytes of one part of [`PART_BYTES`](crate::PART_BYTES) that a device may pin.
    fn pinnable_part(&self, _part: u64) -> Option<Range> {
        None
    }
}

pub(crate) enum Memory {
    /// The content, followed by one bit for each page that was ever written. Both are in one file, so that a process
    /// on this host that maps it sees both.
    Lent(LentMemory),
    /// A stripe of which only some pages are reserved.
    Small(Slot),
    Owned(Arc<dyn Pages>),
}

/// What an extent answers to a request of [`Unflushed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriterAnswer {
    /// An earlier writer was stopped in the middle of a flush.
    Torn,
    /// No earlier writer was.
    NotTorn,
    /// The extent was never written, so the writer need not ask to keep further stripes.
    NothingToKeep,
    /// The writer must ask before it writes to further stripes.
    AskAgain,
    /// The earlier content is dropped.
    Committed,
}

impl WriterAnswer {
    /// The byte that stands for it on the wire.
    pub fn byte(self) -> u8 {
        match self {
            Self::Torn | Self::NothingToKeep | Self::Committed => 1,
            Self::NotTorn | Self::AskAgain => 0,
        }
    }
}

/// The right to store bytes in an extent, until this is dropped.
pub struct Storing<'a> {
    _in_place: Option<RwLockReadGuard<'a, ()>>,
    turn: Option<MutexGuard<'a, PartialPages>>,
}

/// An extent as it is served.
pub struct Extent {
    /// The region it belongs to.
    pub region_id: Arc<str>,
    /// Its index in the region.
    pub index: u32,
    /// The gate that requests must pass.
    pub gate: Arc<Gate>,
    memory: Memory,
    pub(crate) released: AtomicBool,
    writers: Mutex<Writers>,
    /// Brings the result of the copy for [detached readers](super::detached_readers), if one is under way.
    pub(crate) copy_result: Mutex<Option<Receiver<io::Result<()>>>>,
    /// Undoes what the writer has written since its last flush; `None` if there is nothing to undo.
    undo_log: Mutex<Option<UndoLog>>,
    undo_log_file: Arc<UndoLogFile>,
    /// Not 0 if a writer was stopped in the middle of a flush, and no later one has flushed since. Replicas with the
    /// same number have the same content.
    pub(crate) torn: AtomicU64,
    pub(crate) copying: Copying,
    pub(crate) backlog: Mutex<Backlog>,
    /// Set once it has been the first of several replicas. From then on, every write to the array enters the backlog: bytes
    /// that were read for forwarding before such a write may overwrite it at a follower.
    pub(crate) has_followers: AtomicBool,
    /// The bytes that were stored so far.
    pub(crate) stored_bytes: AtomicU64,
    /// The bytes that peers have asked to read or write so far.
    pub(crate) requested_bytes: AtomicU64,
    pub(crate) is_watched: AtomicBool,
    /// A generation, and the greatest length of its array that a client has announced under that.
    pub(crate) length: Mutex<(u64, u64)>,
}

/// The state of an extent that is being copied from another lender while a writer continues. The writer writes to both
/// extents. Content of the other one is stored only in bytes that no writer has written here.
#[derive(Debug, Default)]
pub(crate) struct Copying {
    /// Whether the content is still incomplete. Until it is complete, reads are refused and the undo log is not used.
    pub is_under_way: AtomicBool,
    /// Held while a page of an incomplete extent is stored, so that older content never lands behind newer.
    storing: Mutex<PartialPages>,
    /// The generation of a writer that has written since its last flush without an undo log; 0 if there is none.
    unlogged_writer: AtomicU64,
    /// Whether such writes would have to be undone. The content is then useless, and reads are refused.
    pub is_spoiled: AtomicBool,
}

impl Copying {
    /// Whether the content is useless, or will be if its writer ends without a flush.
    pub fn is_provisional(&self) -> bool {
        // A later writer's flush does not make spoiled content good.
        self.is_spoiled.load(Ordering::Acquire) || self.unlogged_writer.load(Ordering::Acquire) != 0
    }
}

impl Extent {
    /// An extent over `memory`, that no writer has used yet.
    pub(crate) fn new(
        region_id: Arc<str>,
        index: u32,
        gate: Arc<Gate>,
        memory: Memory,
        undo_log_file: Arc<UndoLogFile>,
    ) -> Self {
        Self {
            region_id,
            index,
            gate,
            memory,
            released: AtomicBool::new(false),
            writers: Mutex::new(Writers::new()),
            copy_result: Mutex::default(),
            undo_log: Mutex::new(None),
            undo_log_file,
            torn: AtomicU64::new(0),
            copying: Copying::default(),
            backlog: Mutex::default(),
            has_followers: AtomicBool::new(false),
            stored_bytes: AtomicU64::new(0),
            requested_bytes: AtomicU64::new(0),
            is_watched: AtomicBool::new(false),
            length: Mutex::default(),
        }
    }

    /// Whether it is small, and nothing about it needs to be reported.
    pub(crate) fn is_idle(&self) -> bool {
        // Undoing holds this lock until it has marked the extent as torn.
        self.slot().is_some()
            && self.undo_log.lock_unpoisoned().is_none()
            && self.torn.load(Ordering::SeqCst) == 0
            && !self.is_incomplete()
            && !self.copying.is_provisional()
            && self.backlog.lock_unpoisoned().is_empty()
    }

    /// The greatest length that was announced under this generation, including `at_least`. Call it inside the gate.
    pub(crate) fn raise_length(&self, generation: u64, at_least: u64) -> u64 {
        let mut length = self.length.lock_unpoisoned();
        *length = (*length).max((generation, at_least));
        if length.0 == generation { length.1 } else { at_least }
    }

    /// Describes what its writers have left. Their connections end with this process, so their epochs are not needed.
    pub(crate) fn pack_writes(&self, parcel: &mut Parcel) {
        parcel.option(self.undo_log.lock_unpoisoned().as_ref(), UndoLog::pack);
        parcel.number(self.torn.load(Ordering::Acquire));
        parcel.number(self.copying.unlogged_writer.load(Ordering::Acquire));
        // A copy that is under way cannot be continued, and so counts as spoiled.
        parcel.flag(self.is_incomplete());
    }

    pub(crate) fn unpack_writes(&self, parcel: &mut Unpacking<'_>, inherited: &mut InheritedFiles) -> io::Result<()> {
        let file = Arc::clone(&self.undo_log_file);
        *self.undo_log.lock_unpoisoned() = parcel.option(|parcel| UndoLog::unpack(parcel, file, inherited))?;
        self.torn.store(parcel.number()?, Ordering::Release);
        self.copying.unlogged_writer.store(parcel.number()?, Ordering::Release);
        self.copying.is_spoiled.store(parcel.flag()?, Ordering::Release);
        Ok(())
    }

    /// Its size in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.span().len() as u64
    }

    /// Records `epoch` as the newest connection of `writer`, and returns once no bytes of an older one can land any
    /// more.
    ///
    /// # Errors
    /// A newer connection of the same writer exists, or older bytes were still landing after a moment.
    pub fn set_writer(&self, writer: u64, epoch: u64) -> Result<(), Refusal> {
        if self.writers.lock_unpoisoned().open(writer, epoch)? {
            return Ok(());
        }
        // Requests that passed the check before the new epoch was recorded stay inside the gate until their bytes have
        // landed.
        let fenced = self.gate.bypasses.all(|bypass| bypass.fence(writer, epoch));
        if self.gate.drained(clock::now() + DRAIN_MAX) && fenced {
            self.writers.lock_unpoisoned().set_alone(writer, epoch);
            return Ok(());
        }
        Err(Refusal::new(Code::Busy, "writes from an older connection are still in flight; open again"))
    }

    /// Refuses bytes of a connection that its writer has replaced by a newer one. Call it inside the gate.
    pub fn check_writer(&self, writer: u64, epoch: u64) -> Result<(), Refusal> {
        self.writers.lock_unpoisoned().check(writer, epoch)
    }

    /// Answers a request of a writer about its unflushed writes. The writer must have this generation and be inside the
    /// gate.
    ///
    /// # Errors
    /// `NotSupported` for memory of other processes, and the refusals of [`UndoLog::keep`].
    pub fn answer_writer(&self, request: Unflushed, generation: u64, stripes: &[u32]) -> Result<WriterAnswer, Refusal> {
        if self.written().is_none() {
            return Err(Refusal::new(Code::NotSupported, "this memory keeps no earlier content"));
        }
        let mut undo_log = self.undo_log.lock_unpoisoned();
        match request {
            Unflushed::Ask if self.torn.load(Ordering::Acquire) == 0 => return Ok(WriterAnswer::NotTorn),
            Unflushed::Ask => return Ok(WriterAnswer::Torn),
            Unflushed::Keep | Unflushed::Begin if self.is_incomplete() => {
                self.copying.unlogged_writer.store(generation, Ordering::Release);
                return Ok(WriterAnswer::AskAgain);
            }
            Unflushed::Commit => {
                *undo_log = None;
                self.copying.unlogged_writer.store(0, Ordering::Release);
                self.torn.store(0, Ordering::Release);
                return Ok(WriterAnswer::Committed);
            }
            Unflushed::Keep | Unflushed::Begin => {}
        }
        let undo_log = undo_log.get_or_insert_with(|| UndoLog::new(generation, self, Arc::clone(&self.undo_log_file)));
        undo_log.flushing |= request == Unflushed::Begin;
        stripes.iter().try_for_each(|stripe| undo_log.keep(*stripe, self))?;
        Ok(if undo_log.was_empty { WriterAnswer::NothingToKeep } else { WriterAnswer::AskAgain })
    }

    /// Undoes what a writer of a generation below `lowest` wrote and did not flush. No such writer may be inside the
    /// gate.
    pub(crate) fn take_back(&self, lowest: u64) {
        let mut undo_log = self.undo_log.lock_unpoisoned();
        if (1..lowest).contains(&self.copying.unlogged_writer.load(Ordering::Acquire)) {
            self.copying.is_spoiled.store(true, Ordering::Release);
        }
        if let Some(undo_log) = undo_log.take_if(|undo_log| undo_log.generation < lowest) {
            let is_partly_flushed = undo_log.flushing;
            if undo_log.restore(self).is_err() || is_partly_flushed {
                // Random, so that no other replica has the same, and small enough for JSON.
                self.torn.store(RandomState::new().hash_one(lowest) >> 12 | 1, Ordering::Release);
            }
        }
    }

    /// Whether its content is still being copied from another lender, or useless.
    pub fn is_incomplete(&self) -> bool {
        self.copying.is_under_way.load(Ordering::Acquire) || self.copying.is_spoiled.load(Ordering::Acquire)
    }

    /// Waits until bytes may be stored: no piece moves to or from the disk, and no content is being copied here.
    pub fn storing(&self) -> Storing<'_> {
        let _in_place = self.lent_memory().map(LentMemory::storing);
        Storing { _in_place, turn: self.is_incomplete().then(|| self.copying.storing.lock_unpoisoned()) }
    }

    /// Stores bytes of a writer; while it is incomplete, of one page only. Call it inside the gate, for a range that was
    /// checked. Fails if its memory cannot be written.
    pub(crate) fn store(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = Range { offset, length: bytes.len() as u64 };
        let mut storing = self.storing();
        if storing.turn.as_mut().is_none_or(|partial| partial.admit(offset, bytes.len(), self.is_zero(range))) {
            self.mark_written(range);
            let target = self.part(range).expect("the ranges were checked before the write was accepted");
            if bytes.len() > PAGE_BYTES {
                self.back(range);
            }
            self.change(range, || target.try_copy_from(bytes))?;
        }
        Ok(())
    }

    /// As [`store`](Self::store), for the runs of a strided range, on any number of pages.
    pub(crate) fn store_runs(&self, offset: u64, stride: Stride, bytes: &[u8]) -> io::Result<()> {
        let storing = self.storing();
        if storing.turn.is_some() {
            drop(storing);
            for (distance, run) in stride.runs(bytes) {
                let start = offset + distance as u64;
                let (first, second) = run.split_at(run.len().min(PAGE_BYTES - start as usize % PAGE_BYTES));
                self.store(start, first)?;
                if !second.is_empty() {
                    self.store(start + first.len() as u64, second)?;
                }
            }
            return Ok(());
        }
        // A step is shorter than a page, so each of these pages gets a run.
        let covered = stride.covered(Range { offset, length: bytes.len() as u64 });
        let target = self.part(covered).expect("the ranges were checked before the write was accepted");
        self.mark_written(covered);
        if covered.length > PAGE_BYTES as u64 {
            self.back(covered);
        }
        let store =
            |(distance, run): (usize, &[u8])| target.part(distance, run.len()).expect("covered").try_copy_from(run);
        self.change(covered, || stride.runs(bytes).try_for_each(store))
    }

    /// Lets `store` change a range; see [`LentMemory::change`].
    pub(crate) fn change<T>(&self, range: Range, store: impl FnOnce() -> T) -> T {
        match self.lent_memory() {
            Some(memory) => memory.change(range.offset as usize, range.length as usize, store),
            None => store(),
        }
    }

    /// Checks what has spilled of a valid range.
    ///
    /// # Errors
    /// `ExtentLost` if the disk has corrupted it.
    pub(crate) fn verify(&self, range: Range) -> Result<(), Refusal> {
        if self.lent_memory().is_none_or(|memory| memory.verify(range.offset as usize, range.length as usize)) {
            return Ok(());
        }
        let (index, region) = (self.index, &self.region_id);
        let detail = format!("the lender's disk has corrupted spilled pages of extent {index} of region {region}");
        Err(Refusal::new(Code::ExtentLost, detail))
    }

    /// Backs a range that a system call is about to write; see [`LentMemory::back`].
    pub(crate) fn back(&self, range: Range) {
        self.lent_memory().inspect(|memory| memory.back(range.offset as usize, range.length as usize));
    }

    pub(crate) fn lent_memory(&self) -> Option<&LentMemory> {
        match &self.memory {
            Memory::Lent(memory) => Some(memory),
            Memory::Small(_) | Memory::Owned(_) => None,
        }
    }

    pub(crate) fn slot(&self) -> Option<&Slot> {
        if let Memory::Small(slot) = &self.memory { Some(slot) } else { None }
    }

    /// The bitmap of the pages that were ever written, if the memory is the server's own.
    fn written(&self) -> Option<&[AtomicU64]> {
        match &self.memory {
            Memory::Lent(memory) => Some(memory.written()),
            Memory::Small(slot) => Some(slot.written()),
            Memory::Owned(_) => None,
        }
    }

    /// Moves a piece to the disk of `folder`; see [`LentMemory::spill`]. Processes on this host then read over TCP.
    pub(crate) fn spill(&self, folder: &Path, haste: Haste) -> io::Result<usize> {
        let revoke = || self.gate.bypasses.release(&self.region_id, self.index);
        self.lent_memory().map_or(Ok(0), |memory| memory.spill(folder, haste, revoke))
    }

    /// Moves a piece back to memory; see [`LentMemory::unspill`].
    pub(crate) fn unspill(&self) -> io::Result<usize> {
        self.lent_memory().map_or(Ok(0), LentMemory::unspill)
    }

    /// Whether the disk has failed to write a part of its content; see [`LentMemory::is_lost`].
    pub fn is_lost(&self) -> bool {
        self.lent_memory().is_some_and(LentMemory::is_lost)
    }

    /// The bytes that have spilled to the disk.
    pub fn spilled_bytes(&self) -> u64 {
        self.lent_memory().map_or(0, |memory| memory.spilled_bytes() as u64)
    }

    /// Stores content of another replica, whole pages from `offset` on, except where a writer has written since. The
    /// caller fetches the parts in order, each after it has stored the one before.
    ///
    /// # Errors
    /// `OutOfRange`, or `TooLarge` for more than [`FILL_BYTES_MAX`].
    pub fn fill(&self, offset: u64, content: &[u8]) -> Result<(), Refusal> {
        let range = Range { offset, length: content.len() as u64 };
        if range.length > FILL_BYTES_MAX {
            return Err(Refusal::new(Code::TooLarge, format!("a copy is filled in parts of {FILL_BYTES_MAX} bytes")));
        }
        let span = self.part(range)?;
        for (index, bytes) in content.as_chunks::<PAGE_BYTES>().0.iter().enumerate() {
            let page = offset / PAGE_BYTES as u64 + index as u64;
            let target = span.part(index * PAGE_BYTES, PAGE_BYTES).expect("whole pages");
            let _in_place = self.lent_memory().map(LentMemory::storing);
            let mut partial = self.copying.storing.lock_unpoisoned();
            if let Some(unwritten) = partial.fill(page) {
                let mut merged = [0; PAGE_BYTES];
                self.verify(range_of(page))?;
                target.copy_to(&mut merged);
                unwritten.for_each(|byte| merged[byte] = bytes[byte]);
                self.change(range_of(page), || target.copy_from(&merged));
            } else if self.page(page) == PageState::Zero && bytes.iter().any(|byte| *byte != 0) {
                self.change(range_of(page), || target.copy_from(bytes));
                self.mark_written(range_of(page));
            }
        }
        Ok(())
    }

    /// A digest of one stripe. It is the same for pages of zeros and pages that were never written.
    ///
    /// # Errors
    /// `OutOfRange`.
    pub fn digest(&self, stripe: u32) -> Result<u64, Refusal> {
        let offset = u64::from(stripe) * STRIPE_BYTES;
        let span = self.part(Range { offset, length: STRIPE_BYTES })?;
        self.verify(Range { offset, length: STRIPE_BYTES })?;
        let (mut digest, mut bytes) = (0_u64, [0; PAGE_BYTES]);
        for index in 0..span.len() / PAGE_BYTES {
            if self.page(offset / PAGE_BYTES as u64 + index as u64) == PageState::Present {
                span.part(index * PAGE_BYTES, PAGE_BYTES).expect("whole pages").copy_to(&mut bytes);
                if bytes != [0; PAGE_BYTES] {
                    digest = digest.wrapping_add(XxHash3_64::oneshot_with_seed(index as u64, &bytes));
                }
            }
        }
        Ok(digest)
    }

    /// Records that the replica from which it gets its content holds part of a flush; see [`Store::torn`].
    pub fn set_torn(&self, mark: u64) {
        self.torn.store(mark, Ordering::Release);
    }

    /// Ends copying: from now on it answers reads.
    pub fn complete(&self) {
        let _storing = self.copying.storing.lock_unpoisoned();
        self.copying.is_under_way.store(false, Ordering::Release);
    }

    /// Whether a writer of a generation below `lowest` left writes that it did not flush.
    pub fn has_older_writes(&self, lowest: u64) -> bool {
        self.undo_log.lock_unpoisoned().as_ref().is_some_and(|undo_log| undo_log.generation < lowest)
    }

    /// Whether it has been released; connections may still refer to it.
    pub fn is_released(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    /// The whole memory, if keys to it may be handed out: it must be this machine's own and fully present. A window
    /// whose pages come and go cannot be pinned. Lent memory never spills after this call.
    pub fn pinnable(&self) -> Option<Span> {
        match &self.memory {
            // Writes past this server could not be told from older content that is being copied here.
            Memory::Lent(memory) => (!self.is_incomplete() && memory.pin()).then(|| memory.span()),
            Memory::Small(_) => None,
            Memory::Owned(pages) => (pages.is_plain() && !pages.is_on_gpu()).then(|| pages.span()),
        }
    }

    /// The bytes of one part of a window that may be pinned; see [`Pages::pinnable_part`].
    pub fn pinnable_part(&self, part: u64) -> Option<Range> {
        let Memory::Owned(pages) = &self.memory else { return None };
        pages.pinnable_part(part)
    }

    /// Whether it is a program's buffer: always present, and without a record of written pages.
    pub(crate) fn is_buffer(&self) -> bool {
        matches!(&self.memory, Memory::Owned(pages) if pages.is_plain())
    }

    /// Whether it is a GPU's memory, which must be copied to and from pinned buffers.
    pub fn is_on_gpu(&self) -> bool {
        matches!(&self.memory, Memory::Owned(pages) if pages.is_on_gpu())
    }

    /// The descriptor through which a process on this host may read the extent, if there is one. It holds the content,
    /// followed by the bitmap of pages that were ever written. See [`LentMemory::share`].
    pub fn share(&self, is_revocable: bool) -> Option<OwnedFd> {
        self.lent_memory().filter(|_| !self.is_incomplete() && !self.is_lost())?.share(is_revocable)
    }

    /// The same for a small extent, with the range of the file that shows the start of its content. There is no bitmap,
    /// and the rest of the file has other extents. The reader's right must be revocable.
    pub fn share_small(&self) -> Option<(OwnedFd, Range)> {
        let slot = self.slot().filter(|_| !self.is_incomplete())?;
        slot.share().map(|(descriptor, offset)| (descriptor, Range { offset, length: slot.used_bytes() }))
    }

    /// Whether such a descriptor still shows the content.
    pub fn is_shared(&self) -> bool {
        self.slot().is_some() || self.lent_memory().is_some_and(LentMemory::is_shared)
    }

    fn span(&self) -> Span {
        match &self.memory {
            Memory::Lent(memory) => memory.span(),
            Memory::Small(slot) => slot.span(),
            Memory::Owned(pages) => pages.span(),
        }
    }

    /// The memory of `range`.
    ///
    /// # Errors
    /// `OutOfRange`, with the numbers.
    pub fn part(&self, range: Range) -> Result<Span, Refusal> {
        let span = usize::try_from(range.offset)
            .ok()
            .zip(usize::try_from(range.length).ok())
            .and_then(|(offset, length)| self.span().part(offset, length));
        span.ok_or_else(|| {
            Refusal::new(
                Code::OutOfRange,
                format!(
                    "bytes {}..{} are outside extent {} of region {}, which has {} bytes",
                    range.offset,
                    range.offset.saturating_add(range.length),
                    self.index,
                    self.region_id,
                    self.size_bytes()
                ),
            )
        })
    }

    /// Records that the pages of `range` have content. Call it before storing the bytes, so that no page is reported as
    /// zero while bytes land in it.
    pub fn mark_written(&self, range: Range) {
        let Some(written) = self.written() else { return };
        self.stored_bytes.fetch_add(range.length, Ordering::Relaxed);
        self.slot().inspect(|slot| slot.use_up_to(range.offset + range.length));
        let (first, last) = pages_of(range);
        for page in first..=last {
            let (word, bit) = (usize::try_from(page / 64).expect("a page index fits"), page % 64);
            if written[word].load(Ordering::Relaxed) & (1 << bit) == 0 {
                written[word].fetch_or(1 << bit, Ordering::Release);
            }
        }
    }

    /// The state of one page.
    pub fn page(&self, page: u64) -> PageState {
        if let Memory::Owned(pages) = &self.memory {
            return pages.state(page);
        }
        let word = usize::try_from(page / 64).expect("a page index fits");
        let is_written = |written: &[AtomicU64]| written[word].load(Ordering::Acquire) & (1 << (page % 64)) != 0;
        if self.written().is_some_and(is_written) { PageState::Present } else { PageState::Zero }
    }

    /// Whether no page of `range` was ever written.
    pub fn is_zero(&self, range: Range) -> bool {
        if matches!(&self.memory, Memory::Owned(pages) if pages.is_plain()) {
            return false;
        }
        let (first, last) = pages_of(range);
        (first..=last).all(|page| self.page(page) == PageState::Zero)
    }
}

fn range_of(page: u64) -> Range {
    Range { offset: page * PAGE_BYTES as u64, length: PAGE_BYTES as u64 }
}

impl Content for Extent {
    fn pages(&self) -> u64 {
        self.size_bytes() / PAGE_BYTES as u64
    }

    fn read_page(&self, page: u64, into: &mut [u8; PAGE_BYTES]) -> Result<(), Refusal> {
        self.verify(range_of(page))?;
        self.part(range_of(page)).map(|span| span.copy_to(into))
    }

    fn write_page(&self, page: u64, bytes: &[u8; PAGE_BYTES]) {
        let _in_place = self.lent_memory().map(LentMemory::storing);
        self.change(range_of(page), || self.part(range_of(page)).expect("inside the extent").copy_from(bytes));
    }

    fn is_empty(&self) -> bool {
        self.written().is_some_and(|written| written.iter().all(|word| word.load(Ordering::Acquire) == 0))
    }

    fn is_written(&self, page: u64) -> bool {
        Self::page(self, page) == PageState::Present
    }

    fn clear_written(&self, page: u64) {
        let Some(written) = self.written() else { return };
        let word = usize::try_from(page / 64).expect("a page index fits");
        written[word].fetch_and(!(1 << (page % 64)), Ordering::Release);
    }
}

/// The size of the bitmap behind an extent's content, in whole pages: one bit for each page, in words of 64.
pub fn written_bytes(content_bytes: u64) -> u64 {
    let page = PAGE_BYTES as u64;
    (content_bytes.div_ceil(page * 64) * 8).next_multiple_of(page)
}

fn pages_of(range: Range) -> (u64, u64) {
    let page = PAGE_BYTES as u64;
    (range.offset / page, (range.offset + range.length - 1) / page)
}
