//! What the kernel knows of a mounted folder: numbers, open files and open folders.

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use fuser::{FileAttr, FileHandle, FileType, INodeNo, Notifier};
use rustix::process::{getegid, geteuid};
use weft_sys::lock::MutexExt;

use crate::cached_size::CachedSize;
use crate::inodes::Inodes;
use crate::mirror::{self, Mirror};
use crate::tree::{Changes, Entry, OpenFile, Tree};

/// Most bytes of one request: the largest that the kernel makes of whole pages.
pub const REQUEST_BYTES_MAX: u32 = 1 << 20;
/// What `df` calls a block.
pub const BLOCK_BYTES: u32 = 4096;
/// The longest name of a file.
pub const NAME_BYTES_MAX: u32 = 255;
/// The size in which `stat` counts blocks.
const STAT_BLOCK_BYTES: u64 = 512;
/// The identity of every folder.
const FOLDER: u64 = 0;
/// How long the kernel may answer from what it knows. Other machines change names too, and no notice comes of it.
const KNOWN_FOR: Duration = Duration::from_secs(1);

/// A mounted folder, as the kernel sees it.
pub struct Shown {
    pub tree: Arc<dyn Tree>,
    pub inodes: Mutex<Inodes>,
    pub files: Arc<OpenFiles>,
    /// What open folders held when they were opened: a listing takes several requests.
    pub folders: Mutex<HashMap<u64, Listing>>,
    pub is_over: Arc<AtomicBool>,
    pub notifier: Arc<OnceLock<Notifier>>,
    pub known_for: Duration,
    mirror: Option<Mirror>,
    next_handle: AtomicU64,
    owner: (u32, u32),
}

/// An open file, and the number of what was opened.
pub struct Open {
    inode: INodeNo,
    writes: bool,
    file: Arc<dyn OpenFile>,
    /// Only in a mirror that may change.
    cached_size: Option<Arc<CachedSize>>,
}

/// The open files by their handles.
pub type OpenFiles = Mutex<HashMap<u64, Open>>;

/// The names in a folder, with their numbers.
pub type Listing = Arc<Vec<(OsString, INodeNo, FileType)>>;

impl Shown {
    pub fn new(tree: Arc<dyn Tree>, files: Arc<OpenFiles>, is_over: Arc<AtomicBool>, mirror: Option<Mirror>) -> Self {
        Self {
            tree,
            inodes: Mutex::new(Inodes::new(FOLDER)),
            files,
            folders: Mutex::default(),
            is_over,
            notifier: Arc::default(),
            known_for: mirror.map_or(KNOWN_FOR, |mirror| mirror.known_for),
            mirror,
            next_handle: AtomicU64::new(1),
            owner: (geteuid().as_raw(), getegid().as_raw()),
        }
    }

    /// The path of a number. The kernel looks the name up again when it hears that the number is stale.
    pub fn path(&self, inode: INodeNo) -> io::Result<String> {
        self.inodes.lock_unpoisoned().path(inode).map(str::to_owned).ok_or_else(stale)
    }

    pub fn child(&self, folder: INodeNo, name: &OsStr) -> io::Result<String> {
        let text = if self.mirror.is_some() { Some(mirror::to_text(name)) } else { name.to_str().map(str::to_owned) };
        let text = text.ok_or_else(|| io::Error::from_raw_os_error(libc::EILSEQ))?;
        if name.len() > NAME_BYTES_MAX as usize {
            return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
        }
        self.inodes.lock_unpoisoned().child(folder, &text).ok_or_else(not_found)
    }

    /// A name or a link's target of the tree, for the kernel.
    pub fn name_of(&self, text: String) -> OsString {
        if self.mirror.is_some() { mirror::to_name(&text) } else { text.into() }
    }

    /// See [`Mirror::may_change`].
    pub fn may_change(&self) -> bool {
        self.mirror.is_some_and(|mirror| mirror.may_change)
    }

    /// A function that updates the [`CachedSize`] of an open file, if it has one. Call it before answering an open or a read.
    pub fn size_updater(&self, handle: FileHandle) -> impl FnOnce() + Send + 'static {
        let open = self.files.lock_unpoisoned().get(&handle.0).and_then(|open| {
            Some((open.cached_size.clone()?, open.inode, Arc::clone(&open.file), Arc::clone(&self.notifier)))
        });
        move || {
            if let Some((cached_size, inode, file, notifier)) = open
                && let (Some(kernel), Ok(entry)) = (notifier.get(), file.entry())
            {
                cached_size.update(kernel, inode, entry.size);
            }
        }
    }

    /// See [`CachedSize::ends_before`].
    pub fn ends_before(&self, handle: FileHandle, offset: u64) -> bool {
        let cached_size = self.files.lock_unpoisoned().get(&handle.0).and_then(|open| open.cached_size.clone());
        cached_size.is_some_and(|size| size.ends_before(offset))
    }

    /// The attributes of a number. A file without a path has no link any more.
    pub fn known(&self, inode: INodeNo) -> io::Result<FileAttr> {
        let attributes = self.attributes(inode, &self.entry(inode)?);
        let links = u32::from(self.path(inode).is_ok());
        Ok(FileAttr { nlink: links, ..attributes })
    }

    pub fn attributes(&self, inode: INodeNo, entry: &Entry) -> FileAttr {
        let kind = kind_of(entry.mode);
        let cached_size = self.may_change().then(|| cached_size_of(&self.files.lock_unpoisoned(), inode)).flatten();
        let size = cached_size.map_or(entry.size, |cached| cached.report(entry.size));
        FileAttr {
            ino: inode,
            size,
            blocks: size.div_ceil(STAT_BLOCK_BYTES),
            atime: entry.accessed_at,
            mtime: entry.modified_at,
            ctime: entry.changed_at,
            crtime: entry.changed_at,
            kind,
            perm: u16::try_from(entry.mode & 0o7777).expect("12 bits"),
            // For a folder, this says that its folders were not counted.
            nlink: 1,
            uid: entry.user.unwrap_or(self.owner.0),
            gid: entry.group.unwrap_or(self.owner.1),
            rdev: 0,
            // `cp` and others write in steps of this size. For reading, such steps would fetch more than a program needs.
            blksize: if size == 0 && kind == FileType::RegularFile { REQUEST_BYTES_MAX } else { BLOCK_BYTES },
            flags: 0,
        }
    }

    /// The attributes of a path that the kernel asked for by name.
    pub fn found(&self, path: &str) -> io::Result<FileAttr> {
        let entry = self.tree.entry(path)?;
        let inode = self.inodes.lock_unpoisoned().look_up(path, entry.identity);
        Ok(self.attributes(inode, &entry))
    }

    /// What a number stands for. A file that was removed or replaced is known as long as a program has it open.
    pub fn entry(&self, inode: INodeNo) -> io::Result<Entry> {
        match self.any_open(inode, false).map(|open| open.entry()) {
            Some(Err(error)) if was_closed(&error) => {}
            Some(known) => return known,
            None => {}
        }
        let entry = self.tree.entry(&self.path(inode)?).map_err(|error| self.stale_if_gone(error))?;
        if self.inodes.lock_unpoisoned().is(inode, entry.identity) { Ok(entry) } else { Err(stale()) }
    }

    /// Opens what a number stands for, and nothing that has taken its place.
    pub fn open(&self, inode: INodeNo, writes: bool, truncates: bool) -> io::Result<FileHandle> {
        let file = self.tree.open(&self.path(inode)?, writes, truncates).map_err(|error| self.stale_if_gone(error))?;
        let opened = file.entry().and_then(|entry| {
            let is_same = self.inodes.lock_unpoisoned().is(inode, entry.identity);
            if !is_same {
                return Err(stale());
            }
            if truncates { file.set_size(0).map(|()| entry) } else { Ok(entry) }
        });
        match opened {
            Ok(entry) => Ok(self.keep_open(inode, entry.identity, writes, file)),
            Err(error) => {
                file.close();
                Err(error)
            }
        }
    }

    pub fn keep_open(&self, inode: INodeNo, identity: u64, writes: bool, file: Arc<dyn OpenFile>) -> FileHandle {
        self.inodes.lock_unpoisoned().open(inode, identity);
        let handle = self.next_handle();
        let mut files = self.files.lock_unpoisoned();
        let cached_size = self.may_change().then(|| cached_size_of(&files, inode).unwrap_or_default());
        files.insert(handle, Open { inode, writes, file, cached_size });
        FileHandle(handle)
    }

    pub fn next_handle(&self) -> u64 {
        self.next_handle.fetch_add(1, Ordering::Relaxed)
    }

    pub fn file(&self, handle: FileHandle) -> io::Result<Arc<dyn OpenFile>> {
        let files = self.files.lock_unpoisoned();
        files.get(&handle.0).map(|open| Arc::clone(&open.file)).ok_or_else(|| io::Error::from_raw_os_error(libc::EBADF))
    }

    /// Stores what a program wrote, and notes which content the number stands for now.
    pub fn store(&self, inode: INodeNo, handle: FileHandle) -> io::Result<()> {
        let file = self.file(handle)?;
        file.store()?;
        self.note_stored(inode, &*file);
        Ok(())
    }

    pub fn close(&self, inode: INodeNo, handle: FileHandle) {
        let open = self.files.lock_unpoisoned().remove(&handle.0);
        if let Some(open) = open {
            open.file.close();
            self.note_stored(inode, &*open.file);
        }
    }

    /// The error for a number whose path leads nowhere now. The kernel then looks the name up again, which a mirror would
    /// answer from its cache.
    fn stale_if_gone(&self, error: io::Error) -> io::Error {
        if error.raw_os_error() == Some(libc::ENOENT) && self.mirror.is_none() { stale() } else { error }
    }

    fn note_stored(&self, inode: INodeNo, file: &dyn OpenFile) {
        if let Ok(identity) = file.stored_identity() {
            self.inodes.lock_unpoisoned().store(inode, identity);
        }
    }

    /// A file that a program has open under this number.
    fn any_open(&self, inode: INodeNo, for_writing: bool) -> Option<Arc<dyn OpenFile>> {
        let files = self.files.lock_unpoisoned();
        let mut open = files.values().filter(|open| open.inode == inode && (open.writes || !for_writing));
        open.next().map(|open| Arc::clone(&open.file))
    }

    pub fn listing(&self, folder: INodeNo) -> io::Result<Listing> {
        let path = self.path(folder)?;
        let entries = self.tree.list(&path)?;
        let inodes = self.inodes.lock_unpoisoned();
        let dots = [".", ".."].map(|name| (name.into(), folder, FileType::Directory));
        let listed = entries.into_iter().map(|(name, entry)| {
            let inode = inodes.listed(&if path.is_empty() { name.clone() } else { format!("{path}/{name}") });
            (self.name_of(name), inode, kind_of(entry.mode))
        });
        Ok(Arc::new(dots.into_iter().chain(listed).collect()))
    }

    pub fn remove(&self, parent: INodeNo, name: &OsStr, remove: impl Fn(&str) -> io::Result<()>) -> io::Result<()> {
        let path = self.child(parent, name)?;
        remove(&path)?;
        self.inodes.lock_unpoisoned().remove(&path);
        Ok(())
    }

    pub fn set_size(&self, inode: INodeNo, handle: Option<FileHandle>, size: u64) -> io::Result<()> {
        if let Some(handle) = handle {
            return self.file(handle)?.set_size(size);
        }
        if let Some(open) = self.any_open(inode, true) {
            return open.set_size(size);
        }
        let handle = self.open(inode, true, size == 0)?;
        let changed = self.file(handle)?.set_size(size).and_then(|()| self.store(inode, handle));
        self.close(inode, handle);
        changed
    }

    pub fn change(&self, inode: INodeNo, changes: Changes) -> io::Result<()> {
        if changes == Changes::default() {
            return Ok(());
        }
        match self.any_open(inode, false).map(|open| open.change(changes)) {
            Some(Err(error)) if was_closed(&error) => self.tree.change(&self.path(inode)?, changes),
            Some(changed) => changed,
            None => self.tree.change(&self.path(inode)?, changes).map_err(|error| self.stale_if_gone(error)),
        }
    }
}

fn cached_size_of(files: &HashMap<u64, Open>, inode: INodeNo) -> Option<Arc<CachedSize>> {
    files.values().find(|open| open.inode == inode)?.cached_size.clone()
}

fn kind_of(mode: u32) -> FileType {
    match mode & libc::S_IFMT {
        libc::S_IFDIR => FileType::Directory,
        libc::S_IFLNK => FileType::Symlink,
        libc::S_IFIFO => FileType::NamedPipe,
        libc::S_IFSOCK => FileType::Socket,
        _ => FileType::RegularFile,
    }
}

fn not_found() -> io::Error {
    io::Error::from_raw_os_error(libc::ENOENT)
}

fn stale() -> io::Error {
    io::Error::from_raw_os_error(libc::ESTALE)
}

/// Whether the last program has just closed the file. Its path says what is stored.
fn was_closed(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ESTALE)
}
