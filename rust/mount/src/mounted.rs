//! Mounts a [`Tree`] on a folder, and unmounts it.
//!
//! Several threads read requests, so a slow object delays no other file. What if this process is killed? The kernel ends
//! every request with an error, and the folder stays mounted but unusable until somebody unmounts it.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fuser::{BackgroundSession, Config, MountOption, Session, SessionACL};
use weft_sys::lock::MutexExt;

use crate::mirror::Mirror;
use crate::shown::{OpenFiles, Shown};
use crate::tree::Tree;

/// How a folder is mounted.
#[derive(Clone, Copy, Debug)]
pub struct MountOptions {
    /// Whether other users may use it, as far as the modes of its files allow.
    pub allow_other: bool,
    /// Threads that answer requests.
    pub threads: usize,
    /// Set for a tree that cannot be written.
    pub mirror: Option<Mirror>,
}

/// A mounted folder. Dropping it unmounts the folder.
pub struct Mounted {
    session: BackgroundSession,
    files: Arc<OpenFiles>,
    is_over: Arc<AtomicBool>,
}

impl Mounted {
    /// Unmounts the folder and waits until the programs that use it have ended their requests.
    ///
    /// # Errors
    /// A program still has a file open.
    pub fn unmount(self) -> io::Result<()> {
        match self.session.umount_and_join() {
            // A container that began meanwhile has the folder too, and uses no file of it.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) && self.files.lock_unpoisoned().is_empty() => {
                Ok(())
            }
            result => result,
        }
    }

    /// Whether the folder was unmounted, by this process or another.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }
}

/// Shows `tree` at `folder`.
///
/// # Errors
/// The folder can't be mounted on, or this process may not mount.
pub fn mount(tree: Arc<dyn Tree>, folder: &Path, options: MountOptions) -> io::Result<Mounted> {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("weft".to_owned()),
        MountOption::Subtype("weft".to_owned()),
        MountOption::NoSuid,
        MountOption::NoDev,
        MountOption::DefaultPermissions,
    ];
    config.mount_options.extend(options.mirror.map(|_| MountOption::RO));
    config.acl = if options.allow_other { SessionACL::All } else { SessionACL::Owner };
    config.n_threads = Some(options.threads);
    config.clone_fd = true;
    let is_over = Arc::new(AtomicBool::new(false));
    let files = Arc::<OpenFiles>::default();
    let shown = Shown::new(tree, Arc::clone(&files), Arc::clone(&is_over), options.mirror);
    let notifier = Arc::clone(&shown.notifier);
    let session = Session::new(shown, folder, &config)?;
    notifier.get_or_init(|| session.notifier());
    Ok(Mounted { session: session.spawn()?, files, is_over })
}
