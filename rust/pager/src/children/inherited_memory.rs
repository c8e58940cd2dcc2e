//! What a forked child must do for its inherited memory itself: register it after an announced fork, and on older kernels
//! stand in for a pager that is gone.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, kill_process, test_kill_process};
use weft_sys::granted_files::USERFAULTFD;
use weft_sys::lost_memory::EmptyFile;
use weft_sys::memory::Span;
use weft_sys::uffd::{Features, Uffd};
use weft_sys::{call_pins, clock};

use crate::children::orders::MeetingPages;
use crate::own_events::EventCollector;
use crate::page_source::PAGE;

/// How long a thread may take to disappear after it was joined.
const EXIT_PATIENCE: Duration = Duration::from_secs(1);

/// Names the parts of a range in which the program has not mapped something else, in order.
pub type OwnParts = fn(Span) -> Vec<Span>;

/// Opens a userfaultfd like the pager's, if need be through the pager's `device`, and registers the inherited `parts`.
pub(super) fn register(pages: MeetingPages, parts: &[Span], device: Option<OwnedFd>) -> io::Result<Uffd> {
    let uffd = USERFAULTFD.lend(device, || Uffd::open(pages.features))?;
    if !uffd.kernel_faults() && !call_pins::are_in_use() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "it may not handle page faults in system calls"));
    }
    uffd.register(pages.span(), false)?;
    let is_protectable = pages.features.has(Features::WRITE_PROTECT);
    parts.iter().try_for_each(|part| register_possible(&uffd, *part, is_protectable))?;
    Ok(uffd)
}

/// Passes over what cannot be registered: the covers of lost pages, and what a raw system call has mapped or unmapped.
fn register_possible(uffd: &Uffd, span: Span, is_protectable: bool) -> io::Result<()> {
    match uffd.register(span, is_protectable) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput && span.len() > PAGE => {
            let half = (span.len() / 2).next_multiple_of(PAGE);
            let mut halves = [span.part(0, half), span.part(half, span.len() - half)].into_iter().flatten();
            halves.try_for_each(|half| register_possible(uffd, half, is_protectable))
        }
        Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
        _ => Ok(()),
    }
}

/// Reads the child's events once its pager is gone, because the child would wait for that: in an eviction by copying, and while it
/// marks its lost pages. It is made early. Later, starting a thread could wait for a lock whose holder waits for a lost page.
pub(super) struct StandIn {
    file: EmptyFile,
    own_parts: OwnParts,
    pub collector: Arc<EventCollector>,
    thread: Option<JoinHandle<()>>,
}

impl StandIn {
    pub fn start(uffd: &Arc<Uffd>, pager: OwnedFd, own_parts: OwnParts) -> io::Result<Self> {
        let (file, collector) = (EmptyFile::new()?, Arc::<EventCollector>::default());
        let thread = Some(collector.start(Arc::clone(uffd), Some(pager)).map_err(io::Error::other)?);
        Ok(Self { file, own_parts, collector, thread })
    }

    /// Makes all missing pages raise SIGBUS without poison, and ends the registration, which the other holders of `uffd` wait for.
    pub fn mark(&self, uffd: &Uffd, inherited: Span, pages: MeetingPages) {
        let parts = (self.own_parts)(inherited);
        self.collector.during(|| {
            for part in &parts {
                if self.file.cover_parts(*part, &part.missing_parts().unwrap_or_else(|_| vec![*part])).is_err() {
                    let _ = kill_process(getpid(), Signal::KILL);
                }
            }
            for span in parts.iter().chain([&pages.span()]) {
                let _ = uffd.unregister(span.base() as u64, span.len());
                let _ = uffd.wake(span.base() as u64, span.len());
            }
            // No further event can begin, and one that stayed unread would block its thread.
            self.collector.await_reported(uffd);
        });
    }
}

impl Drop for StandIn {
    /// Returns when the thread is gone: the child may be about to do what only a single thread may.
    fn drop(&mut self) {
        self.collector.stop();
        drop(self.thread.take().map(JoinHandle::join));
        let (began, thread) = (clock::now(), Pid::from_raw(self.collector.thread()));
        while thread.is_some_and(|thread| test_kill_process(thread).is_ok()) && clock::since(began) < EXIT_PATIENCE {
            std::thread::yield_now();
        }
    }
}
