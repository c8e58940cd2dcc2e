//! Answers the kernel's requests (FUSE) for a mounted [`Tree`](crate::Tree).

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use fuser::{
    Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenAccMode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    TimeOrNow, WriteFlags,
};
use weft_sys::lock::MutexExt;

use crate::shown::{BLOCK_BYTES, NAME_BYTES_MAX, REQUEST_BYTES_MAX, Shown};
use crate::tree::{Changes, Created, Written};

/// Most requests for which no program waits by itself, such as those of a loop device. Reads wait behind further writes.
const REQUESTS_MAX: u16 = 512;

fn created(kind: u32, mode: Mode, owner: Owner) -> Created {
    Created { mode: kind | u32::from(mode.bits()), user: owner.uid, group: owner.gid }
}

fn time(time: TimeOrNow) -> SystemTime {
    match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    }
}

/// Answers with a result, or with the error's number.
macro_rules! answer {
    ($reply:ident, $result:expr, $value:ident => $success:expr) => {
        match $result {
            Ok($value) => $success,
            Err(error) => $reply.error(Errno::from(error)),
        }
    };
}

impl Shown {
    /// Makes something new at a path, and finds it there.
    fn make(&self, parent: INodeNo, name: &OsStr, make: impl Fn(&str) -> io::Result<()>) -> io::Result<FileAttr> {
        let path = self.child(parent, name)?;
        make(&path)?;
        self.found(&path)
    }
}

impl Filesystem for Shown {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The nearest value is taken if the kernel does not like these.
        let _ = config.set_max_write(REQUEST_BYTES_MAX);
        let _ = config.set_max_readahead(REQUEST_BYTES_MAX);
        let _ = config.set_max_background(REQUESTS_MAX);
        // Otherwise a loop device over a file has one request at a time.
        let _ = config.add_capabilities(InitFlags::FUSE_ASYNC_DIO);
        // Otherwise a file that is opened to be replaced would first be read.
        let _ = config.add_capabilities(InitFlags::FUSE_ATOMIC_O_TRUNC);
        if self.may_change() {
            // Otherwise only a read beyond the cached size would ask for the current one.
            let _ = config.add_capabilities(InitFlags::FUSE_AUTO_INVAL_DATA);
        }
        Ok(())
    }

    fn destroy(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    fn lookup(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.child(parent, name).and_then(|path| self.found(&path));
        answer!(reply, found, attributes => reply.entry(&self.known_for, &attributes, Generation(0)));
    }

    fn forget(&self, _request: &Request, inode: INodeNo, lookups: u64) {
        self.inodes.lock_unpoisoned().forget(inode, lookups);
    }

    fn getattr(&self, _request: &Request, inode: INodeNo, _handle: Option<FileHandle>, reply: ReplyAttr) {
        answer!(reply, self.known(inode), attributes => reply.attr(&self.known_for, &attributes));
    }

    fn setattr(
        &self,
        _request: &Request,
        inode: INodeNo,
        wanted: SetAttr,
        handle: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let changes = Changes {
            permissions: wanted.mode.map(|mode| mode.bits().into()),
            user: wanted.uid,
            group: wanted.gid,
            accessed_at: wanted.atime.map(time),
            modified_at: wanted.mtime.map(time),
        };
        let resized = wanted.size.map_or(Ok(()), |size| self.set_size(inode, handle, size));
        let changed = resized.and_then(|()| self.change(inode, changes)).and_then(|()| self.known(inode));
        answer!(reply, changed, attributes => reply.attr(&self.known_for, &attributes));
    }

    fn mkdir(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.make(parent, name, |path| self.tree.make_node(path, created(libc::S_IFDIR, mode, owner)));
        answer!(reply, made, attributes => reply.entry(&self.known_for, &attributes, Generation(0)));
    }

    fn mknod(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _umask: Mode,
        _device: u32,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.make(parent, name, |path| match kind {
            FileType::RegularFile => {
                self.tree.create(path, created(libc::S_IFREG, mode, owner), true).map(|file| file.close())
            }
            FileType::NamedPipe => self.tree.make_node(path, created(libc::S_IFIFO, mode, owner)),
            FileType::Socket => self.tree.make_node(path, created(libc::S_IFSOCK, mode, owner)),
            // A device belongs to one machine.
            _ => Err(io::Error::from_raw_os_error(libc::EPERM)),
        });
        answer!(reply, made, attributes => reply.entry(&self.known_for, &attributes, Generation(0)));
    }

    fn symlink(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = target.to_str().ok_or_else(|| io::Error::from_raw_os_error(libc::EILSEQ)).and_then(|target| {
            self.make(parent, name, |path| {
                self.tree.make_link(path, target, created(libc::S_IFLNK, Mode::from_bits_retain(0o777), owner))
            })
        });
        answer!(reply, made, attributes => reply.entry(&self.known_for, &attributes, Generation(0)));
    }

    fn readlink(&self, _request: &Request, inode: INodeNo, reply: ReplyData) {
        let target = self.path(inode).and_then(|path| self.tree.read_link(&path));
        answer!(reply, target, target => reply.data(self.name_of(target).as_encoded_bytes()));
    }

    fn unlink(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer!(reply, self.remove(parent, name, |path| self.tree.remove(path)), _done => reply.ok());
    }

    fn rmdir(&self, _request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer!(reply, self.remove(parent, name, |path| self.tree.remove_folder(path)), _done => reply.ok());
    }

    fn rename(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if flags.contains(RenameFlags::RENAME_EXCHANGE) {
            return reply.error(Errno::EINVAL);
        }
        let renamed = self.child(parent, name).and_then(|from| {
            let to = self.child(new_parent, new_name)?;
            self.tree.rename(&from, &to, flags.contains(RenameFlags::RENAME_NOREPLACE))?;
            self.inodes.lock_unpoisoned().rename(&from, &to);
            Ok(())
        });
        answer!(reply, renamed, _done => reply.ok());
    }

    fn open(&self, _request: &Request, inode: INodeNo, flags: OpenFlags, _kill_suid_gid: bool, reply: ReplyOpen) {
        let writes = flags.acc_mode() != OpenAccMode::O_RDONLY;
        let opened = self.open(inode, writes, flags.0 & libc::O_TRUNC != 0);
        let opened = opened.inspect(|handle| self.size_updater(*handle)());
        // A reader has nothing to store when it closes the file.
        let flags = if writes { FopenFlags::empty() } else { FopenFlags::FOPEN_NOFLUSH };
        answer!(reply, opened, handle => reply.opened(handle, flags));
    }

    fn create(
        &self,
        _request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _umask: Mode,
        OpenFlags(flags): OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _labels: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let opened = self.child(parent, name).and_then(|path| {
            let file = self.tree.create(&path, created(libc::S_IFREG, mode, owner), flags & libc::O_EXCL != 0)?;
            if flags & libc::O_TRUNC != 0 {
                file.set_size(0)?;
            }
            let entry = file.entry()?;
            let inode = self.inodes.lock_unpoisoned().look_up(&path, entry.identity);
            Ok((self.attributes(inode, &entry), self.keep_open(inode, entry.identity, true, file)))
        });
        answer!(reply, opened, made => {
            reply.created(&self.known_for, &made.0, Generation(0), made.1, FopenFlags::empty());
        });
    }

    fn read(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if flags.0 & libc::O_DIRECT == 0 && self.ends_before(handle, offset) {
            return reply.error(Errno::ESTALE);
        }
        let update_size = self.size_updater(handle);
        let done = move |read: io::Result<&[u8]>| {
            update_size();
            answer!(reply, read, data => reply.data(data));
        };
        match self.file(handle) {
            Ok(file) => file.read(offset, size as usize, Box::new(done)),
            Err(error) => done(Err(error)),
        }
    }

    fn write(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let size = u32::try_from(data.len()).expect("a request is smaller");
        let done: Written = Box::new(move |written| answer!(reply, written, _done => reply.written(size)));
        match self.file(handle) {
            Ok(file) => file.write(offset, data, flags.0 & libc::O_APPEND != 0, done),
            Err(error) => done(Err(error)),
        }
    }

    fn fallocate(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        if !FallocateFlags::FALLOC_FL_KEEP_SIZE.contains(mode) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let grown = self.file(handle).and_then(|file| {
            let is_longer = mode.is_empty() && file.entry()?.size < offset + length;
            if is_longer { file.set_size(offset + length) } else { Ok(()) }
        });
        answer!(reply, grown, _done => reply.ok());
    }

    fn flush(&self, _request: &Request, inode: INodeNo, handle: FileHandle, _owner: LockOwner, reply: ReplyEmpty) {
        answer!(reply, self.store(inode, handle), _done => reply.ok());
    }

    fn fsync(&self, _request: &Request, inode: INodeNo, handle: FileHandle, _datasync: bool, reply: ReplyEmpty) {
        answer!(reply, self.store(inode, handle), _done => reply.ok());
    }

    fn release(
        &self,
        _request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.close(inode, handle);
        reply.ok();
    }

    fn opendir(&self, _request: &Request, inode: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        answer!(reply, self.listing(inode), listing => {
            let handle = self.next_handle();
            self.folders.lock_unpoisoned().insert(handle, listing);
            reply.opened(FileHandle(handle), FopenFlags::empty());
        });
    }

    fn readdir(&self, _request: &Request, _inode: INodeNo, handle: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let Some(listing) = self.folders.lock_unpoisoned().get(&handle.0).cloned() else {
            return reply.error(Errno::EBADF);
        };
        let next = usize::try_from(offset).unwrap_or(usize::MAX);
        for (index, (name, inode, kind)) in listing.iter().enumerate().skip(next) {
            if reply.add(*inode, index as u64 + 1, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(
        &self,
        _request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.folders.lock_unpoisoned().remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _request: &Request, inode: INodeNo, reply: ReplyStatfs) {
        answer!(reply, self.path(inode).and_then(|path| self.tree.space(&path)), space => {
            let (total, free) = (space.total / u64::from(BLOCK_BYTES), space.free / u64::from(BLOCK_BYTES));
            reply.statfs(total, free, free, 0, 0, BLOCK_BYTES, NAME_BYTES_MAX, BLOCK_BYTES);
        });
    }
}
