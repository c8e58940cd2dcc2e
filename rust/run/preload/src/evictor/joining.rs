//! Introduces this process to the pager.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsFd, AsRawFd, IntoRawFd, OwnedFd};

use rustix::event::{EventfdFlags, eventfd};
use rustix::mm::{MapFlags, ProtFlags, mmap, mmap_anonymous};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use weft_run_protocol::{Connection, Mailbox, Method, Order, Report};
use weft_sys::granted_files::{MEMORY, PAGEMAP, USERFAULTFD};
use weft_sys::uffd::{Features, Uffd};
use weft_sys::{call_pins, files, held_files};

use crate::job::state::{Membership, job};

// <asm-generic/fcntl.h>
const F_SETSIG: c_int = 10;
const FEATURES: Features =
    Features::EVENT_REMAP.with(Features::EVENT_UNMAP).with(Features::EVENT_REMOVE).with(Features::THREAD_ID);

/// A connection that the pager has accepted.
pub struct Welcome {
    connection: Connection,
    method: Method,
}

impl Welcome {
    /// With a `parent`, the pager takes a snapshot of that address space for the child that joins through this.
    pub fn request(parent: Option<u64>) -> io::Result<Self> {
        Self::connect(parent, false)
    }

    /// For a process that the pager already serves, and so does not refuse as one too many.
    pub fn request_as_known() -> io::Result<Self> {
        Self::connect(None, true)
    }

    fn connect(parent: Option<u64>, is_known: bool) -> io::Result<Self> {
        let connection = Connection::connect(&job().socket, job().socket_path.as_deref()).map_err(|error| match error.kind() {
            kind @ io::ErrorKind::ConnectionRefused => {
                io::Error::new(kind, "`weft run` has exited, or cannot be reached: from another network namespace, that needs its /var/tmp")
            }
            _ => error,
        })?;
        connection.send(Report::Hello { token: job().token, parent, is_known }, &[])?;
        match connection.receive()?.0 {
            Order::Welcome { method, proof } if proof == job().proof => Ok(Self { connection, method }),
            Order::Welcome { .. } => Err(refusal(Order::Refused { error: libc::ESHUTDOWN })),
            other => Err(refusal(other)),
        }
    }

    /// Opens a userfaultfd with which this process can be paged.
    pub fn open_uffd(&self) -> io::Result<Uffd> {
        let open = || match self.method {
            // Eviction by copying must exclude forks, and the kernel reports them only afterwards.
            Method::Copy { protects: true } => Uffd::open(FEATURES.with(Features::WRITE_PROTECT)),
            Method::Copy { protects: false } => Uffd::open(FEATURES),
            Method::Move => Uffd::open(FEATURES.with(Features::MOVE).with(Features::EVENT_FORK))
                .or_else(|_| Uffd::open(FEATURES.with(Features::MOVE))),
        };
        let is_usable = |uffd: &Uffd| uffd.kernel_faults() || call_pins::are_in_use();
        if let Some(uffd) = open().ok().filter(is_usable) {
            return Ok(uffd);
        }
        self.connection.send(Report::NeedsDevice, &[])?;
        let cause = "it has no permission to handle page faults in system calls; set vm.unprivileged_userfaultfd=1";
        let uffd = USERFAULTFD.lend(self.connection.receive::<Order>()?.1.pop(), open)?;
        Some(uffd).filter(is_usable).ok_or_else(|| io::Error::new(io::ErrorKind::PermissionDenied, cause))
    }

    fn duplicate(&self) -> io::Result<Self> {
        Ok(Self { connection: Connection(self.connection.0.try_clone()?), ..*self })
    }
}

/// What the pager knows of a process that joins.
#[derive(Clone, Copy)]
pub enum Origin<'a> {
    New,
    /// Its parent has announced it through this connection.
    Announced(&'a Welcome),
    /// The kernel has reported its fork, or it has had an eviction thread before.
    Known(&'a Welcome, Membership),
}

/// The descriptors of an eviction thread.
pub struct Link {
    /// First, so that it is closed first.
    lifeline: OwnedFd,
    pub connection: Connection,
    pub uffd: Uffd,
    pub method: Method,
    pub membership: Membership,
    pub is_paging: bool,
    /// Whether its system calls are known to fail on a missing page, instead of waiting for it.
    pub calls_never_wait: bool,
}

impl Link {
    /// Without an eviction thread, the program's own table keeps the userfaultfd and the lifeline. Returns the
    /// membership and `is_paging`.
    ///
    /// The program may close them. With evicted pages, which would then read as zeros after the pager's death, the
    /// kernel holds them too. That delays the exit by some milliseconds.
    pub fn leave_open(self, has_evicted_pages: bool) -> io::Result<(Membership, bool)> {
        if has_evicted_pages {
            held_files::hold(&[self.uffd.as_fd(), self.lifeline.as_fd()]).map_err(|error| {
                let remedy = "allow io_setup and io_submit, raise fs.aio-max-nr, or raise --local";
                io::Error::other(format!(
                    "it can have no further thread, and no Linux AIO ({}); {remedy}",
                    error.kind()
                ))
            })?;
        }
        std::mem::forget((self.lifeline, self.uffd));
        Ok((self.membership, self.is_paging))
    }

    /// Lets this process outlive the pager. Its mappings must be unregistered, and it must not fork meanwhile.
    pub fn leave(&self) {
        let (area, protection) = (job().control_area, ProtFlags::READ | ProtFlags::WRITE);
        // A fork would otherwise wait for the pager to read its event.
        let _ =
            self.uffd.unregister(area.registered().start, (area.registered().end - area.registered().start) as usize);
        // Without `O_ASYNC`, the lifeline sends no signal.
        let _ = rustix::fs::fcntl_setfl(&self.lifeline, rustix::fs::OFlags::empty());
        let flags = MapFlags::PRIVATE | MapFlags::FIXED;
        // SAFETY: zeros are a valid mailbox, and no request is in progress. The watchdog kills a process that maps the pager's.
        let _ = unsafe { mmap_anonymous(area.mailbox() as *mut _, size_of::<Mailbox>(), protection, flags) };
        let _ = self.connection.send(Report::Left, &[]);
        while self.connection.receive::<Order>().is_ok() {}
    }

    /// If the calling thread `is_evictor`, it gets its own table of descriptors.
    pub fn join(origin: Origin<'_>, is_evictor: bool) -> io::Result<Self> {
        let (given, known) = match origin {
            Origin::New => (None, None),
            Origin::Announced(welcome) => (Some(welcome), None),
            Origin::Known(welcome, membership) => (Some(welcome), Some(membership)),
        };
        if is_evictor {
            unshare_files(given)?;
        }
        let welcome = given.map_or_else(|| Welcome::request(None), Welcome::duplicate)?;
        let opened = known.is_none().then(|| welcome.open_uffd()).transpose()?;
        let (Welcome { connection, method }, area) = (welcome, job().control_area);
        let (lifeline, far_end) = socketpair(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let evictor_thread = rustix::thread::gettid().as_raw_pid().cast_unsigned();
        let sent: Vec<_> = [far_end.as_fd()].into_iter().chain(opened.as_ref().map(AsFd::as_fd)).collect();
        connection
            .send(Report::Join { control_area: area.0, evictor_thread, known: known.map(|it| it.space) }, &sent)?;
        let (order, files) = connection.receive()?;
        let Order::Joined { space, is_paging } = order else { return Err(refusal(order)) };
        // This end is dropped only now, so that the signal comes even if the pager has just died.
        kill_when_closed(&lifeline)?;
        drop(far_end);
        let mut files = files.into_iter();
        let mut next = || files.next().ok_or(rustix::io::Errno::MFILE);
        let (protection, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED | MapFlags::FIXED);
        // SAFETY: these addresses are kept for the mailbox.
        unsafe { mmap(area.mailbox() as *mut _, size_of::<Mailbox>(), protection, flags, next()?, 0) }?;
        let uffd = Uffd::held(next()?);
        if is_evictor {
            rustix::stdio::dup2_stderr(next()?)?;
            [&PAGEMAP, &MEMORY].into_iter().zip(files).for_each(|(granted, file)| granted.set(file));
        }
        let calls_never_wait = opened.as_ref().is_some_and(|uffd| !uffd.kernel_faults());
        let reports_forks = opened.is_some_and(|uffd| uffd.features().has(Features::EVENT_FORK));
        let membership = known.unwrap_or(Membership { space, reports_forks });
        Ok(Self { lifeline, connection, uffd, method, membership, is_paging, calls_never_wait })
    }
}

/// Leaves the calling thread only one connection, and placeholders for the standard streams.
fn unshare_files(kept: Option<&Welcome>) -> io::Result<()> {
    kept.map_or_else(files::begin_without, |kept| files::keep_only(kept.connection.0.as_raw_fd()).map(drop))?;
    while eventfd(0, EventfdFlags::NONBLOCK)?.into_raw_fd() < libc::STDERR_FILENO {}
    Ok(())
}

/// Has the kernel send SIGKILL when the other end is closed. That works even while this process is stopped or faults.
fn kill_when_closed(socket: &OwnedFd) -> io::Result<()> {
    let process = rustix::process::getpid().as_raw_pid();
    let settings = [(libc::F_SETOWN, process), (F_SETSIG, libc::SIGKILL), (libc::F_SETFL, libc::O_ASYNC)];
    // SAFETY: these commands take integers.
    let is_set = |(command, value): (c_int, c_int)| unsafe { libc::fcntl(socket.as_raw_fd(), command, value) } == 0;
    settings.into_iter().all(is_set).then_some(()).ok_or_else(io::Error::last_os_error)
}

fn refusal(order: Order) -> io::Error {
    io::Error::other(match order {
        Order::Refused { error: libc::EMFILE } => "`weft run` has too many open files; raise `ulimit -Hn`".to_owned(),
        Order::Refused { error: libc::ESHUTDOWN } => "`weft run` has exited".to_owned(),
        Order::Refused { error } => format!("`weft run` cannot serve it: {}", io::Error::from_raw_os_error(error)),
        Order::Corrupted { address } => format!(
            "the C library has touched its evicted memory at {address:#x} before that could be served. Run `weft run` as \
             root on Linux 6.8 or newer, or raise --local"
        ),
        Order::Outdated => "a raw `mremap` has moved its evicted memory during the fork; raise --local".to_owned(),
        _ => "`weft run` has another version than its library; reinstall Weft".to_owned(),
    })
}
