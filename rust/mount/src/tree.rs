//! What a mounted folder shows: the trait that answers the kernel's questions about names and content.
//!
//! Paths are relative to the mounted folder and have no slash at either end; the folder itself is "". Errors are the
//! numbers of `errno`, which the kernel passes on to the program.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

/// A file, a folder or a symbolic link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its type and its permissions, as in `st_mode`.
    pub mode: u32,
    /// Size in bytes.
    pub size: u64,
    /// When its content last changed.
    pub modified_at: SystemTime,
    /// When it was last read, as far as that is kept.
    pub accessed_at: SystemTime,
    /// When its content or its attributes last changed.
    pub changed_at: SystemTime,
    /// The user it belongs to; `None` for the user of this process.
    pub user: Option<u32>,
    /// The group it belongs to; `None` for the group of this process.
    pub group: Option<u32>,
    /// Tells contents apart. Another identity at the same path is another file.
    pub identity: u64,
}

/// The type, the permissions and the owner of what a program creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Created {
    /// Its type and its permissions, as in `st_mode`.
    pub mode: u32,
    /// The user it belongs to.
    pub user: u32,
    /// The group it belongs to.
    pub group: u32,
}

/// Attributes to change; `None` leaves one as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// New permissions.
    pub permissions: Option<u32>,
    /// New user.
    pub user: Option<u32>,
    /// New group.
    pub group: Option<u32>,
    /// New time of the last read.
    pub accessed_at: Option<SystemTime>,
    /// New time of the last change of its content.
    pub modified_at: Option<SystemTime>,
}

/// How much space there is, for `df`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// All of it, in bytes.
    pub total: u64,
    /// What is free, in bytes.
    pub free: u64,
}

/// The files and folders of a mounted folder. Several threads may call it at once.
pub trait Tree: Send + Sync + 'static {
    /// The file, folder or link at a path.
    fn entry(&self, path: &str) -> io::Result<Entry>;

    /// What is in a folder.
    fn list(&self, folder: &str) -> io::Result<Vec<(String, Entry)>>;

    /// Opens a file that exists. `truncates` says that the program will empty it, which is done with `set_size`.
    fn open(&self, path: &str, writes: bool, truncates: bool) -> io::Result<Arc<dyn OpenFile>>;

    /// Creates a file and opens it. One that exists is opened, unless `is_new` is demanded.
    fn create(&self, path: &str, created: Created, is_new: bool) -> io::Result<Arc<dyn OpenFile>>;

    /// Changes attributes of what is at a path.
    fn change(&self, path: &str, changes: Changes) -> io::Result<()>;

    /// Removes a file or a link.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Renames a file or folder. Replaces an existing file, unless `keeps_existing`.
    fn rename(&self, from: &str, to: &str, keeps_existing: bool) -> io::Result<()>;

    /// Makes an empty folder, a named pipe or a socket.
    fn make_node(&self, path: &str, created: Created) -> io::Result<()>;

    /// Removes an empty folder.
    fn remove_folder(&self, path: &str) -> io::Result<()>;

    /// Makes a symbolic link.
    fn make_link(&self, path: &str, target: &str, created: Created) -> io::Result<()>;

    /// Where a symbolic link leads.
    fn read_link(&self, path: &str) -> io::Result<String>;

    /// How much space there is for files at a path.
    fn space(&self, path: &str) -> io::Result<Space>;
}

/// Called once with the bytes of a read, by any thread.
pub type Delivered = Box<dyn FnOnce(io::Result<&[u8]>) + Send>;

/// Called once with the result of a write, by any thread.
pub type Written = Box<dyn FnOnce(io::Result<()>) + Send>;

/// One open file. Several threads may call it at once.
pub trait OpenFile: Send + Sync {
    /// The file as it is now. Its identity stays the same while a program has the file open.
    fn entry(&self) -> io::Result<Entry>;

    /// The identity that the tree gives to the stored content once no program has the file open.
    fn stored_identity(&self) -> io::Result<u64>;

    /// Passes the bytes from `offset` on to `done`: `size` of them, fewer at the file's end. May return before that.
    fn read(&self, offset: u64, size: usize, done: Delivered);

    /// Writes all of `data`. May return before that is done.
    ///
    /// With `appends`, the program opened the file with `O_APPEND`, and `offset` is the end as the kernel knows it.
    fn write(&self, offset: u64, data: &[u8], appends: bool, done: Written);

    /// Makes the file longer or shorter.
    fn set_size(&self, size: u64) -> io::Result<()>;

    /// Changes attributes.
    fn change(&self, changes: Changes) -> io::Result<()>;

    /// Makes everything written so far last. Called at `fsync`, and whenever a program closes the file.
    fn store(&self) -> io::Result<()>;

    /// The program has closed the file for good.
    fn close(&self);
}
