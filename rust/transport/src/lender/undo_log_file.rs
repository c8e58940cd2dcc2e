//! Where a lender keeps the earlier content of stripes: in a file, so that its memory holds only what it lends.
//!
//! A thread of its own writes the file, because the disk may be slow and the lender has others to answer. Until the
//! content is written it is in memory, and a flush that comes first saves the disk the work. All extents of a lender
//! share the file, in slots of a stripe each.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use twox_hash::XxHash3_64;
use weft_sys::lock::MutexExt;
use weft_sys::memory::{PAGE_BYTES, trim_heap};
use weft_sys::parcel::{Parcel, Unpacking};
use weft_sys::promised_memory::unpromised_memory;
use weft_sys::scratch_file::ScratchFile;
use weft_wire::{Code, Refusal, STRIPE_BYTES};

/// Disk space that is left to others.
const DISK_FREE_MIN: u64 = 256 << 20;
/// How long a writer may wait for the disk while memory is short. The lender serves no other client meanwhile, so it is
/// much less than the deadline of a page fault.
const WRITE_MAX: Duration = Duration::from_secs(1);
const WRITE_LOOK: Duration = Duration::from_millis(1);
/// After so long without work, the thread returns the heap's free memory to the kernel.
const TRIM_AFTER: Duration = Duration::from_millis(500);

/// The file of one lender. Nothing is created before it is needed.
#[derive(Debug, Default)]
pub(crate) struct UndoLogFile {
    /// The folder of the file; the one for temporary files if none was set.
    folder: Mutex<Option<PathBuf>>,
    /// The thread exits when this and all kept content are dropped.
    jobs: Mutex<Option<Sender<Job>>>,
}

/// Work for the thread.
enum Job {
    Write(Weak<Mutex<Content>>),
    /// Freeing a slot can wait for the disk, and a flush frees thousands.
    Free(Arc<Mutex<Content>>),
}

/// The earlier content of one stripe.
#[derive(Debug)]
pub(crate) struct Kept {
    content: Arc<Mutex<Content>>,
    jobs: Option<Sender<Job>>,
}

#[derive(Debug)]
enum Content {
    Memory(Vec<u8>),
    File(Slot),
}

/// A part of the file that is free again when this is dropped.
#[derive(Debug)]
struct Slot {
    number: u64,
    /// Of each page, in case the disk corrupts it.
    checksums: Vec<u64>,
    slots: Arc<Slots>,
}

#[derive(Debug)]
struct Slots {
    file: ScratchFile,
    free: Mutex<Vec<u64>>,
    /// Whether it is the file of an earlier process, which may yet continue with it. That is only read, and freed as a whole.
    is_inherited: bool,
}

/// The files of earlier processes, by their descriptors there.
#[derive(Default)]
pub(crate) struct InheritedFiles(HashMap<u64, Arc<Slots>>);

impl UndoLogFile {
    /// Sets the folder, before the file is needed.
    pub fn set_folder(&self, folder: PathBuf) {
        *self.folder.lock_unpoisoned() = Some(folder);
    }

    /// Keeps content of at most a stripe. If the machine has no memory to spare, this returns when the disk has it.
    ///
    /// # Errors
    /// `NoMemory` if the disk cannot keep up then, or is full.
    pub fn keep(&self, bytes: Vec<u8>) -> Result<Kept, Refusal> {
        let is_short = unpromised_memory().is_some_and(|memory| memory.spare() < bytes.len() as u64);
        let kept = self.keep_soon(bytes);
        if is_short && !kept.is_written_within(WRITE_MAX) {
            return Err(Refusal::new(
                Code::NoMemory,
                "the lender has no memory or disk space left for the region's undo log; flush() frees it",
            ));
        }
        Ok(kept)
    }

    /// Keeps content in memory until the thread has written it.
    fn keep_soon(&self, bytes: Vec<u8>) -> Kept {
        let content = Arc::new(Mutex::new(Content::Memory(bytes)));
        let jobs = self.jobs();
        if let Some(jobs) = &jobs {
            // If the thread has ended, the content stays in memory.
            let _ = jobs.send(Job::Write(Arc::downgrade(&content)));
        }
        Kept { content, jobs }
    }

    /// The queue of the thread, which is started at the first call.
    fn jobs(&self) -> Option<Sender<Job>> {
        let mut jobs = self.jobs.lock_unpoisoned();
        if jobs.is_none() {
            *jobs = self.start_writing();
        }
        jobs.clone()
    }

    /// Creates the file and the thread; `None` if that is not possible now.
    fn start_writing(&self) -> Option<Sender<Job>> {
        let folder = self.folder.lock_unpoisoned().clone().unwrap_or_else(std::env::temp_dir);
        let slots =
            Arc::new(Slots { file: ScratchFile::on_disk(&folder).ok()?, free: Mutex::default(), is_inherited: false });
        let (sender, receiver) = channel();
        let thread = std::thread::Builder::new().name("weft-undo".to_owned());
        thread.spawn(move || run_jobs(&receiver, &slots)).ok()?;
        Some(sender)
    }
}

/// Moves content from memory to the file, in the order in which it came, and frees slots.
fn run_jobs(jobs: &Receiver<Job>, slots: &Arc<Slots>) {
    let mut count = 0;
    // The C library would keep the freed stripes: hundreds of mebibytes after a fast writer.
    while let Ok(job) = jobs.recv_timeout(TRIM_AFTER).inspect_err(|_| trim_heap()).or_else(|_| jobs.recv()) {
        let kept = match job {
            Job::Write(kept) => kept.upgrade(),
            Job::Free(kept) => {
                drop(kept);
                None
            }
        };
        let Some(kept) = kept else { continue };
        let mut content = kept.lock_unpoisoned();
        let Content::Memory(bytes) = &*content else { continue };
        if bytes.is_empty() || slots.file.free_bytes().saturating_sub(DISK_FREE_MIN) < bytes.len() as u64 {
            continue;
        }
        let number = slots.free.lock_unpoisoned().pop().unwrap_or_else(|| {
            count += 1;
            count - 1
        });
        let checksums = bytes.chunks(PAGE_BYTES).map(XxHash3_64::oneshot).collect();
        let slot = Slot { number, checksums, slots: Arc::clone(slots) };
        if slots.file.write(number * STRIPE_BYTES, bytes).is_ok() {
            *content = Content::File(slot);
        }
    }
}

impl Kept {
    pub fn pack(&self, parcel: &mut Parcel) {
        let content = self.content.lock_unpoisoned();
        parcel.flag(matches!(&*content, Content::Memory(_)));
        match &*content {
            Content::Memory(bytes) => parcel.data(bytes),
            Content::File(Slot { number, checksums, slots }) => {
                parcel.number(slots.file.as_fd().as_raw_fd() as u64);
                slots.file.pack(parcel);
                parcel.number(*number);
                parcel.list(checksums.iter(), |checksum, parcel| parcel.number(*checksum));
            }
        }
    }

    /// Content that was still in memory goes to this process's `own` file.
    pub fn unpack(parcel: &mut Unpacking<'_>, own: &UndoLogFile, inherited: &mut InheritedFiles) -> io::Result<Self> {
        if parcel.flag()? {
            return Ok(own.keep_soon(parcel.bytes()?.to_vec()));
        }
        let (key, file) = (parcel.number()?, ScratchFile::unpack(parcel)?);
        let slots = inherited
            .0
            .entry(key)
            .or_insert_with(|| Arc::new(Slots { file, free: Mutex::default(), is_inherited: true }));
        let (number, checksums) = (parcel.number::<u32>()?.into(), parcel.list(Unpacking::number::<u64>)?);
        let content = Content::File(Slot { number, checksums, slots: Arc::clone(slots) });
        Ok(Self { content: Arc::new(Mutex::new(content)), jobs: own.jobs() })
    }

    /// The size of its pages.
    pub fn size_bytes(&self) -> usize {
        match &*self.content.lock_unpoisoned() {
            Content::Memory(bytes) => bytes.len(),
            Content::File(slot) => slot.checksums.len() * PAGE_BYTES,
        }
    }

    /// Waits until the content is in the file. Returns false if it is still in memory after `longest`.
    fn is_written_within(&self, longest: Duration) -> bool {
        let ends_at = Instant::now() + longest;
        while matches!(&*self.content.lock_unpoisoned(), Content::Memory(_)) {
            if Instant::now() >= ends_at {
                return false;
            }
            std::thread::sleep(WRITE_LOOK);
        }
        true
    }

    /// Reads the page that was written as number `index`.
    ///
    /// # Errors
    /// The disk is broken.
    pub fn read_page(&self, index: usize, into: &mut [u8; PAGE_BYTES]) -> io::Result<()> {
        match &*self.content.lock_unpoisoned() {
            Content::Memory(bytes) => into.copy_from_slice(&bytes[index * PAGE_BYTES..][..PAGE_BYTES]),
            Content::File(slot) => {
                slot.slots.file.read(slot.number * STRIPE_BYTES + (index * PAGE_BYTES) as u64, into)?;
                if XxHash3_64::oneshot(into) != slot.checksums[index] {
                    return Err(io::Error::new(io::ErrorKind::InvalidData, "the disk has corrupted a page"));
                }
            }
        }
        Ok(())
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        let content = std::mem::replace(&mut self.content, Arc::new(Mutex::new(Content::Memory(Vec::new()))));
        if let Ok(mut content) = content.try_lock()
            && let Content::Memory(bytes) = &mut *content
        {
            // The thread skips it then.
            *bytes = Vec::new();
        }
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(Job::Free(content));
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if self.slots.is_inherited {
            return;
        }
        self.slots.file.release(self.number * STRIPE_BYTES, STRIPE_BYTES);
        self.slots.free.lock_unpoisoned().push(self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_moves_to_the_file() {
        let file = UndoLogFile::default();
        let kept: Vec<Kept> = (1..=3).map(|byte| file.keep(vec![byte; 2 * PAGE_BYTES]).expect("room")).collect();
        assert!(kept.iter().all(|kept| kept.is_written_within(Duration::from_secs(20))), "it stays in memory");
        let mut page = [0; PAGE_BYTES];
        for (byte, kept) in (1..).zip(&kept) {
            kept.read_page(1, &mut page).expect("it was written");
            assert_eq!(page, [byte; PAGE_BYTES]);
        }
    }
}
