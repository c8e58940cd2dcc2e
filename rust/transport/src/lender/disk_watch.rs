//! Checks the disk to which a lender's extents go: whether it has written them, and whether it can take more.
//!
//! It has a thread of its own, because it waits for the disk, which the thread that spills must not.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use weft_sys::lent_memory::PIECE_BYTES;
use weft_sys::lock::MutexExt;
use weft_sys::scratch_file::ScratchFile;

use crate::Extent;

/// How often the free space is checked.
const PAUSE: Duration = Duration::from_secs(2);
/// How often changed pages are written, and a disk that has failed is tried again. The kernel writes them as often.
const SYNC_PAUSE: Duration = Duration::from_secs(30);

/// Why extents cannot go to the disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskTrouble {
    /// `full`, `failed`, `unsuitable` or `off`.
    pub kind: &'static str,
    /// The reason, for people.
    pub message: String,
}

impl From<&io::Error> for DiskTrouble {
    fn from(error: &io::Error) -> Self {
        let kind = match error.kind() {
            // The kernel's ENOSPC is a failure: a thinly provisioned disk returns it although its file system has space.
            io::ErrorKind::StorageFull if error.raw_os_error().is_none() => "full",
            io::ErrorKind::QuotaExceeded => "full",
            io::ErrorKind::Unsupported
            | io::ErrorKind::PermissionDenied
            | io::ErrorKind::NotFound
            | io::ErrorKind::ReadOnlyFilesystem => "unsuitable",
            _ => "failed",
        };
        Self { kind, message: error.to_string() }
    }
}

/// The disk of one folder. Its thread exits when this is dropped.
pub(crate) struct DiskWatch {
    shared: Arc<Shared>,
    _alive: SyncSender<()>,
}

struct Shared {
    folder: PathBuf,
    extents: Mutex<Vec<Weak<Extent>>>,
    /// What the last check of the free space found.
    lack: Mutex<Option<DiskTrouble>>,
    /// The last failure to write, until a trial succeeds.
    failure: Mutex<Option<DiskTrouble>>,
}

impl DiskWatch {
    pub fn start(folder: PathBuf) -> io::Result<Self> {
        let lack = Mutex::new(reserved_file(&folder).err().map(|error| (&error).into()));
        let shared = Arc::new(Shared { folder, extents: Mutex::default(), lack, failure: Mutex::default() });
        let ((_alive, dropped), own) = (sync_channel(0), Arc::clone(&shared));
        std::thread::Builder::new().name("weft-disk".to_owned()).spawn(move || {
            let mut synced_at = Instant::now();
            while dropped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                own.check_space();
                if synced_at.elapsed() >= SYNC_PAUSE {
                    own.sync();
                    synced_at = Instant::now();
                }
            }
        })?;
        Ok(Self { shared, _alive })
    }

    pub fn folder(&self) -> &Path {
        &self.shared.folder
    }

    pub fn add(&self, extent: &Arc<Extent>) {
        self.shared.extents.lock_unpoisoned().push(Arc::downgrade(extent));
    }

    /// Notes that the disk did not take an extent. Nothing more goes there until a trial succeeds.
    pub fn note(&self, error: &io::Error) {
        let trouble = DiskTrouble::from(error);
        let slot = if trouble.kind == "failed" { &self.shared.failure } else { &self.shared.lack };
        *slot.lock_unpoisoned() = Some(trouble);
    }

    /// Whether this much could spill now.
    pub fn can_take(&self, bytes: u64) -> bool {
        self.trouble().is_none() && ScratchFile::check_space(self.folder(), bytes).is_ok()
    }

    pub fn trouble(&self) -> Option<DiskTrouble> {
        self.shared.failure.lock_unpoisoned().clone().or_else(|| self.shared.lack.lock_unpoisoned().clone())
    }
}

impl Shared {
    /// A folder that is unsuitable stays so. This writes nothing, so an idle disk can spin down.
    fn check_space(&self) {
        let found =
            ScratchFile::check_space(&self.folder, PIECE_BYTES as u64).err().map(|error| DiskTrouble::from(&error));
        let mut lack = self.lack.lock_unpoisoned();
        if lack.as_ref().is_none_or(|known| known.kind != "unsuitable") {
            *lack = found;
        }
    }

    fn sync(&self) {
        let extents: Vec<_> = {
            let mut extents = self.extents.lock_unpoisoned();
            extents.retain(|extent| extent.strong_count() > 0);
            extents.clone()
        };
        for extent in extents.iter().filter_map(Weak::upgrade) {
            extent.lent_memory().inspect(|memory| memory.sync());
        }
        if self.failure.lock_unpoisoned().is_some() {
            let tried = reserved_file(&self.folder)
                .and_then(|file| file.write(0, &vec![1; PIECE_BYTES]).and_then(|()| file.sync()));
            *self.failure.lock_unpoisoned() = tried.err().map(|error| (&error).into());
        }
    }
}

fn reserved_file(folder: &Path) -> io::Result<ScratchFile> {
    let file = ScratchFile::on_disk(folder)?;
    file.reserve_part(0, 1).map(|()| file)
}
