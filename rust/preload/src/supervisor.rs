//! The connection to `weft run`, which has the leases, the addresses and the right to ask for memory.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use weft_sys::files;
use weft_sys::granted_files::{MEMORY, PAGEMAP, USERFAULTFD};
use weft_sys::memory::OwnMemory;
use weft_sys::neighbour::Connection;
use weft_sys::pagemap::Pagemap;
use weft_sys::uffd::{Features, Uffd};

use crate::messages::{Heard, Said};

/// The longest record: the layout of a region with thousands of extents.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// How long `weft run` may take to read a record before a thread tries again.
const PAUSE: Duration = Duration::from_millis(5);
/// Files from here on are kept apart from those that programs expect to have: 0, 1 and 2.
const FIRST_FILE: i32 = 3;

pub struct Supervisor(Connection);

impl Supervisor {
    /// Connects, and gives this thread, and those that it starts, open files of their own: the program can neither close
    /// them nor run out of them. Returns how much of the heap may be on this machine, and the outage timeout.
    ///
    /// # Errors
    /// `weft run` has ended, or the kernel allows no more files.
    pub fn connect(name: &str, token: &str) -> io::Result<(Self, u64, Duration)> {
        // First of all, so that no program that lists its files, or passes them on, ever finds one of these.
        files::begin_without()?;
        let connection = Connection::connect(name)?;
        let socket = rustix::io::fcntl_dupfd_cloexec(connection.as_fd(), FIRST_FILE)?;
        drop(connection);
        let supervisor = Self(Connection::from(socket));
        // Not /dev/null, which a process lacks after `chroot`.
        let nothing = [0, 1, 2].map(|_| rustix::event::eventfd(0, rustix::event::EventfdFlags::NONBLOCK));
        supervisor.say(&Said::Hello { token: token.to_owned() })?;
        let (first, errors) = supervisor.hear()?;
        let Heard::Local { mut size_bytes, outage_timeout_ms } = first else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        // Warnings go where those of `weft run` go, whatever the program does with its own standard error.
        if let Some(errors) = errors {
            rustix::stdio::dup2_stderr(errors)?;
        }
        // They stay open as long as the process runs.
        nothing.into_iter().for_each(std::mem::forget);
        for (name, granted, can_open) in [
            ("pagemap", &PAGEMAP, Pagemap::open().is_ok()),
            ("mem", &MEMORY, OwnMemory::open().is_ok()),
            ("userfaultfd", &USERFAULTFD, Uffd::open(Features::NONE).is_ok_and(|uffd| uffd.kernel_faults())),
        ] {
            if !can_open && let Some(file) = supervisor.ask_for_file(name, &mut size_bytes)? {
                granted.set(file);
            }
        }
        // For the children of announced forks, should the program drop its privileges later.
        if let Ok(device) = USERFAULTFD.or(|| OpenOptions::new().read(true).write(true).open("/dev/userfaultfd")) {
            USERFAULTFD.set(device.into());
        }
        Ok((supervisor, size_bytes, Duration::from_millis(outage_timeout_ms)))
    }

    /// A file that this process may no longer open. Its share may change while it waits.
    fn ask_for_file(&self, name: &'static str, share_bytes: &mut u64) -> io::Result<Option<OwnedFd>> {
        self.say(&Said::NeedsFile { name })?;
        loop {
            match self.hear()? {
                (Heard::Local { size_bytes, .. }, _) => *share_bytes = size_bytes,
                (_, file) => return Ok(file),
            }
        }
    }

    /// Says something; waits until there is room for it.
    ///
    /// # Errors
    /// `weft run` has ended.
    pub fn say(&self, said: &Said) -> io::Result<()> {
        self.pass_on(said, None)
    }

    /// As [`say`](Self::say), with a file.
    ///
    /// # Errors
    /// As there.
    pub fn pass_on(&self, said: &Said, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let record = serde_json::to_vec(said)?;
        loop {
            match self.0.send(&record, file) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(PAUSE),
                sent => return sent,
            }
        }
    }

    /// Waits for what `weft run` says next.
    ///
    /// # Errors
    /// It has ended (`UnexpectedEof`), or speaks another language.
    pub fn hear(&self) -> io::Result<(Heard, Option<OwnedFd>)> {
        let mut record = vec![0; RECORD_BYTES_MAX];
        loop {
            let _ = poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None::<&Timespec>);
            match self.0.receive(&mut record) {
                Ok((0, _)) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok((len, file)) => return Ok((serde_json::from_slice(&record[..len])?, file)),
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
    }
}
