//! The parent's end of the connection to a child's evicting thread; see [`super::orders`].

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use weft_sys::clock;
use weft_sys::granted_files::USERFAULTFD;
use weft_sys::memory::Span;
use weft_sys::neighbour::Connection;
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::uffd::{Message, Uffd};

use crate::children::orders::{Action, Greeting, NO_CHILD, Order};
use crate::page_source::PAGE;
use crate::residency::removal::Pages;
use weft_paging::page_bits::runs_of;

/// How long a child may take to show that it runs. Its faults wait meanwhile.
const PING_PATIENCE: Duration = Duration::from_millis(50);
/// How long it may take to connect. From another network namespace it never does.
const CONNECT_PATIENCE: Duration = Duration::from_secs(2);
/// How long an announced child may take to register its memory, once it has connected. Without the pager, it loses that memory.
const REGISTER_PATIENCE: Duration = Duration::from_secs(60);

/// How the pager reaches a child.
pub(super) struct Contact {
    pub uffd: Arc<Uffd>,
    pub link: ChildLink,
    /// Its id, if it has announced itself.
    pub process: Option<i32>,
}

#[derive(Default)]
pub(super) enum ChildLink {
    /// The child has no such thread, or not yet, or not any more.
    #[default]
    None,
    Greeted(UnixListener, Greeting, Instant),
    /// The thread cannot evict. It learns from the end of the connection that this process is gone.
    Watching {
        _child: UnixStream,
    },
    Connected {
        child: UnixStream,
        /// Whether an answer is outstanding.
        is_late: bool,
        /// How many answers have arrived after their deadline.
        late_answers: u64,
    },
}

/// A new greeting, and the socket that it names.
pub(super) fn listen() -> (Greeting, io::Result<UnixListener>) {
    let greeting = Greeting::random();
    let listener = greeting.address().and_then(|address| UnixListener::bind_addr(&address));
    (greeting, listener.and_then(|listener| listener.set_nonblocking(true).map(|()| listener)))
}

impl ChildLink {
    /// Listens for a reported child, and returns its greeting page.
    pub fn greet(&mut self) -> Vec<u8> {
        let (greeting, Ok(listener)) = listen() else { return Greeting::default().to_page() };
        *self = Self::Greeted(listener, greeting, clock::now());
        greeting.to_page()
    }

    /// See [`Arrival::contact`](super::newborn::Arrival::contact).
    pub fn await_announced(
        listener: &UnixListener,
        greeting: Greeting,
        span: Span,
        is_overdue: impl Fn() -> bool,
    ) -> io::Result<Option<Contact>> {
        // The child may have lost the permission to open it.
        let device = USERFAULTFD.or(|| OpenOptions::new().read(true).write(true).open("/dev/userfaultfd")).ok();
        while !is_overdue() {
            wait_for(listener.as_fd(), Interest::READ, PING_PATIENCE)?;
            let Ok((mut child, _)) = listener.accept() else { continue };
            let can_evict = match introduce(&mut child, greeting, span, device.as_ref().map(AsFd::as_fd)) {
                Ok(Some(can_evict)) => can_evict,
                Ok(None) => break,
                // Any user can connect.
                Err(_) => continue,
            };
            let (connection, began) = (Connection::from(OwnedFd::from(child.try_clone()?)), clock::now());
            let descriptor = loop {
                wait_for(child.as_fd(), Interest::READ, CONNECT_PATIENCE)?;
                match connection.receive(&mut [0]) {
                    Err(error)
                        if error.kind() == io::ErrorKind::WouldBlock && clock::since(began) < REGISTER_PATIENCE => {}
                    received => break received.ok().and_then(|(_, descriptor)| descriptor),
                }
            };
            let (process, link) = (Some(connection.credentials()?.process), Self::of(child, can_evict));
            return Ok(descriptor.map(|descriptor| Contact { uffd: Arc::new(Uffd::held(descriptor)), link, process }));
        }
        Ok(None)
    }

    fn of(child: UnixStream, can_evict: bool) -> Self {
        if can_evict {
            Self::Connected { child, is_late: false, late_answers: 0 }
        } else {
            Self::Watching { _child: child }
        }
    }

    /// Whether the child has a thread that takes orders, or is about to.
    pub fn exists(&self) -> bool {
        !matches!(self, Self::None | Self::Watching { .. })
    }

    /// Whether that thread runs now. An order to evict waits for its answer as long as the child lives, because it takes pages
    /// away even if it is abandoned. So none is given to a child that is stopped.
    pub fn is_ready(&mut self) -> bool {
        self.exchange(Order { action: Action::Ping, address: 0, pages: 0 }).is_some()
    }

    /// Increases whenever the thread has caught up after being late. Orders given meanwhile were dropped.
    pub fn late_answers(&self) -> u64 {
        if let Self::Connected { late_answers, .. } = self { *late_answers } else { 0 }
    }

    /// Gives an order, and returns the pages of its answer; none if the thread has ended or is late.
    pub fn order(&mut self, order: Order) -> u64 {
        self.exchange(order).unwrap_or(0)
    }

    /// Has pages evicted, and returns those that were. Their content is written to their places in `content`. If the child
    /// copies, it waits for the messages of its userfaultfd to be read: those that it has not caused are added to `deferred`.
    pub fn evict(
        &mut self,
        pages: Pages,
        copying: Option<&Uffd>,
        content: &mut [u8],
        deferred: &mut Vec<Message>,
    ) -> u64 {
        let Self::Connected { child, is_late: false, .. } = self else { return 0 };
        let (mut messages, mut reported) = (Vec::new(), 0);
        let mut exchange = || -> io::Result<u64> {
            Order { action: Action::Evict, address: pages.base, pages: pages.bits }.write(child)?;
            child.set_read_timeout(None)?;
            let mut word = [0; 8];
            if let Some(uffd) = copying {
                collect_until_readable(uffd, child, &mut messages)?;
                child.read_exact(&mut word)?;
                reported = u64::from_ne_bytes(word) & pages.bits;
                child.write_all(&pages.with(reported).repeated_in(messages.clone()).to_ne_bytes())?;
                collect_until_readable(uffd, child, &mut messages)?;
            }
            child.read_exact(&mut word)?;
            let evicted = u64::from_ne_bytes(word) & pages.bits;
            for (index, count) in runs_of(evicted) {
                child.read_exact(&mut content[index as usize * PAGE..][..count as usize * PAGE])?;
            }
            Ok(evicted)
        };
        let evicted = exchange();
        deferred.extend(pages.with(reported).subtract_from(messages));
        self.note_end(evicted).unwrap_or(0)
    }

    fn exchange(&mut self, order: Order) -> Option<u64> {
        let Self::Connected { child, is_late, late_answers } = self else { return None };
        if *is_late && order.action != Action::Ping {
            return None;
        }
        let mut exchange = || -> io::Result<u64> {
            // A ping takes the answer that is late for its own.
            if !*is_late {
                order.write(child)?;
            }
            let mut answer = [0; 8];
            if !matches!(order.action, Action::Unshare | Action::Prepare) {
                let was_late = std::mem::replace(is_late, true);
                child.set_read_timeout(Some(PING_PATIENCE))?;
                child.read_exact(&mut answer)?;
                *is_late = false;
                *late_answers += u64::from(was_late);
            }
            Ok(u64::from_ne_bytes(answer) & order.pages)
        };
        let answer = exchange();
        self.note_end(answer)
    }

    /// The thread ends only between two orders, unless the whole child does.
    fn note_end(&mut self, answer: io::Result<u64>) -> Option<u64> {
        if answer.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            *self = Self::None;
        }
        answer.ok()
    }

    /// Accepts a reported child that was greeted, and gives it its userfaultfd, in whose `span` its pages may be missing. Its `fork`
    /// waits for that, so right after the greeting this waits a moment for it.
    pub fn accept(&mut self, uffd: &Uffd, span: Span) {
        let Self::Greeted(listener, greeting, at) = self else { return };
        let _ = wait_for(listener.as_fd(), Interest::READ, PING_PATIENCE.saturating_sub(clock::since(*at)));
        let Ok((mut child, _)) = listener.accept() else {
            if clock::since(*at) > CONNECT_PATIENCE {
                *self = Self::None;
            }
            return;
        };
        if let Ok(Some(can_evict)) = introduce(&mut child, *greeting, span, Some(uffd.as_fd())) {
            *self = Self::of(child, can_evict);
        }
    }
}

/// Checks that this is the child that was greeted, and sends it `span` and a descriptor. Returns whether it can evict, or
/// `None` if its parent tells that there is no child.
fn introduce(
    child: &mut UnixStream,
    greeting: Greeting,
    span: Span,
    file: Option<BorrowedFd<'_>>,
) -> io::Result<Option<bool>> {
    let mut heard = [0; 17];
    child.set_read_timeout(Some(CONNECT_PATIENCE))?;
    child.set_write_timeout(Some(PING_PATIENCE))?;
    child.read_exact(&mut heard)?;
    let [secret @ .., can_evict] = heard;
    if secret != greeting.secret {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    if can_evict == NO_CHILD {
        return Ok(None);
    }
    let words = [span.base() as u64, span.len() as u64].map(u64::to_ne_bytes);
    Connection::from(OwnedFd::from(child.try_clone()?)).send(words.as_flattened(), file)?;
    Ok(Some(can_evict != 0))
}

/// Reads messages until the child answers or exits.
fn collect_until_readable(uffd: &Uffd, child: &UnixStream, messages: &mut Vec<Message>) -> io::Result<()> {
    loop {
        let mut both = [PollFd::new(child, PollFlags::IN), PollFd::new(uffd, PollFlags::IN)];
        rustix::io::retry_on_intr(|| poll(&mut both, None))?;
        if !both[0].revents().is_empty() {
            return Ok(());
        }
        messages.extend(uffd.next()?);
    }
}
