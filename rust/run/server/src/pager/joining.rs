//! Admits processes, and drops them when their address spaces are gone.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with, sockopt};
use rustix::process::{Resource, getrlimit};
use weft_run_policy::{Phase, SpaceId};
use weft_run_protocol::{Connection, ControlArea, Order, Report, Token};
use weft_sys::clock;
use weft_sys::uffd::Uffd;

use super::{Pager, leaving};
use crate::process::{Evictor, Process, SharedMailbox, Step};
use crate::procfs::Procfs;
use crate::supervisor::Said;
use crate::watched::Watched;

/// Any user can connect. So many connections may be waiting to present the token, and for this long if there are no fewer.
const STRANGERS_MAX: usize = 32;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// The descriptors that the pager has for each process, and those that it keeps for lenders and Python.
const FILES_PER_PROCESS: u64 = 5;
const FILES_KEPT: u64 = 80;

/// A connection whose process has not joined yet.
pub struct Newcomer {
    connection: Watched<Connection>,
    stage: Stage,
}

enum Stage {
    Connected(Instant),
    Welcomed(Option<Unborn>),
}

/// The child of an announced fork.
pub struct Unborn {
    pub space: SpaceId,
    pub parent: SpaceId,
    /// Whether the fork has happened.
    pub is_forked: bool,
    pub announced: Instant,
    /// Whether the parent has moved evicted pages since.
    pub is_outdated: bool,
    /// The pages that the parent has received since the announcement, by block. The child may or may not have them.
    pub installed: BTreeMap<u32, u64>,
}

impl Newcomer {
    pub fn is_welcomed(&self) -> bool {
        matches!(self.stage, Stage::Welcomed(_))
    }

    pub fn unborn(&mut self) -> Option<&mut Unborn> {
        if let Stage::Welcomed(unborn) = &mut self.stage { unborn.as_mut() } else { None }
    }
}

impl Pager {
    /// The child whose fork a process has announced and not yet made.
    pub(super) fn unborn_of(&mut self, parent: SpaceId) -> impl Iterator<Item = &mut Unborn> {
        self.newcomers
            .iter_mut()
            .filter_map(Newcomer::unborn)
            .filter(move |child| child.parent == parent && !child.is_forked)
    }

    pub(super) fn poll_newcomers(&mut self) {
        let (ready, waiting) =
            self.newcomers.drain(..).partition::<Vec<_>, _>(|it| it.connection.is_ready(&self.reactor));
        self.newcomers = waiting;
        ready.into_iter().for_each(|newcomer| self.hear_newcomer(newcomer));
        let is_crowded =
            self.newcomers.iter().filter(|it| matches!(it.stage, Stage::Connected(_))).count() >= STRANGERS_MAX;
        self.listeners.iter_mut().for_each(|listener| listener.set_paused(is_crowded));
        if is_crowded {
            self.newcomers.retain(|it| !matches!(it.stage, Stage::Connected(at) if clock::since(at) > HELLO_TIMEOUT));
        } else if let Some(listener) = self.listeners.iter().find(|listener| listener.is_ready(&self.reactor))
            && let Ok(socket) = accept_with(&**listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)
            && let Ok(connection) = Watched::new(Connection(socket), &mut self.reactor)
        {
            self.newcomers.push(Newcomer { connection, stage: Stage::Connected(clock::now()) });
        }
    }

    fn hear_newcomer(&mut self, Newcomer { connection, stage }: Newcomer) {
        match (connection.receive(), stage) {
            (Ok((Report::Hello { token, parent, is_known }, _)), Stage::Connected(_))
                if are_equal(&token, &self.settings.token) =>
            {
                self.welcome(connection, parent.map(SpaceId), is_known);
            }
            (Ok((Report::NeedsPool { token }, _)), Stage::Connected(_)) if are_equal(&token, &self.settings.token) => {
                let _ = connection.send(Order::Pool { free_bytes: self.pool_bytes, proof: self.settings.proof }, &[]);
            }
            (Ok((Report::NeedsDevice, _)), stage @ Stage::Welcomed(_)) => {
                let device = OpenOptions::new().read(true).write(true).open("/dev/userfaultfd").ok();
                let _ = connection.send(Order::Device, device.as_ref().map(AsFd::as_fd).as_slice());
                self.newcomers.push(Newcomer { connection, stage });
            }
            (Ok((Report::Join { control_area, evictor_thread, known }, files)), Stage::Welcomed(unborn)) => {
                let id =
                    unborn.as_ref().map(|it| it.space).or(known.map(SpaceId)).unwrap_or_else(|| self.job.add_space());
                match self.join(id, &connection, ControlArea(control_area), files, unborn) {
                    Ok(lifeline) => {
                        let process = self.process(id);
                        process.evictor =
                            Some(Evictor { connection: Some(connection), lifeline, thread: evictor_thread });
                        process.silent_since = (!process.can_evict()).then(clock::now);
                        self.start_paging_if_due(0);
                    }
                    Err(refusal) => {
                        let _ = connection.send(refusal, &[]);
                        if known.is_none() {
                            self.remove(id);
                        }
                    }
                }
            }
            // The fork has failed, or the child was killed.
            (_, Stage::Welcomed(Some(unborn))) => self.job.exit(unborn.space),
            _ => {}
        }
    }

    fn welcome(&mut self, connection: Watched<Connection>, parent: Option<SpaceId>, is_known: bool) {
        let files = (self.processes.len() + self.newcomers.len() + 1) as u64 * FILES_PER_PROCESS + FILES_KEPT;
        let is_full = getrlimit(Resource::Nofile).current.is_some_and(|limit| files > limit);
        if is_full && !is_known && !self.processes.is_empty() {
            return drop(connection.send(refusal(Errno::MFILE.into()), &[]));
        }
        if self.stage == leaving::Stage::Left {
            return drop(connection.send(refusal(Errno::SHUTDOWN.into()), &[]));
        }
        if parent.is_none_or(|parent| self.processes.contains_key(&parent)) {
            let unborn = parent.map(|parent| Unborn {
                space: self.fork(parent),
                parent,
                is_forked: false,
                announced: clock::now(),
                is_outdated: false,
                installed: BTreeMap::new(),
            });
            let _ = connection.send(Order::Welcome { method: self.method, proof: self.settings.proof }, &[]);
            self.newcomers.push(Newcomer { connection, stage: Stage::Welcomed(unborn) });
        }
    }

    /// Returns the lifeline, or why the process is refused.
    fn join(
        &mut self,
        id: SpaceId,
        connection: &Connection,
        control_area: ControlArea,
        files: Vec<OwnedFd>,
        unborn: Option<Unborn>,
    ) -> Result<Watched<OwnedFd>, Order> {
        let mut files = files.into_iter();
        let lifeline = files.next().ok_or(refusal(Errno::MFILE.into()))?;
        if let Some(uffd) = files.next() {
            let uffd = Uffd::take(uffd).and_then(|uffd| Watched::new(uffd, &mut self.reactor)).map_err(refusal)?;
            let own = control_area.registered();
            uffd.register_at(own.start, own.end - own.start, false).map_err(refusal)?;
            self.processes.insert(
                id,
                Process::new(uffd, control_area, "a process".to_owned(), unborn.as_ref().map(|it| it.parent)),
            );
        }
        let process = self.processes.get_mut(&id).ok_or(refusal(Errno::MFILE.into()))?;
        // The connection of a forked child was made by its parent, but the lifeline by itself.
        let procfs = sockopt::socket_peercred(&lifeline).ok().and_then(|peer| Procfs::open(peer.pid).ok());
        let memory = procfs.as_ref().and_then(|procfs| procfs.memory().ok());
        // After an `exec` of a setuid program, these files would give access to that.
        if process.has_exited() {
            return Err(refusal(Errno::SRCH.into()));
        }
        procfs.as_ref().and_then(Procfs::name).into_iter().for_each(|name| process.name = name);
        (process.procfs, process.step) = (procfs, Step::Idle);
        if process.mailbox.is_none() {
            process.mailbox = Some(SharedMailbox::new(&self.name).map_err(refusal)?);
            self.inherit_mappings(id).map_err(refusal)?;
        }
        if unborn.as_ref().is_some_and(|unborn| unborn.is_outdated) {
            return Err(Order::Outdated);
        }
        if let Some(address) = unborn.and_then(|unborn| self.find_corruption(&unborn)) {
            return Err(Order::Corrupted { address });
        }
        let lifeline = Watched::new(lifeline, &mut self.reactor).map_err(refusal)?;
        let process = &self.processes[&id];
        let mut files =
            vec![process.mailbox.as_ref().expect("made above").file(), process.uffd.as_fd(), rustix::stdio::stderr()];
        files.extend(process.procfs.as_ref().map(|procfs| procfs.pagemap.as_fd()));
        files.extend(memory.as_ref().map(AsFd::as_fd));
        let joined = Order::Joined { space: id.0, is_paging: self.job.phase() == Phase::Paging };
        connection.send(joined, &files).map_err(refusal)?;
        Ok(lifeline)
    }

    /// Drops all references of an address space.
    pub(super) fn remove(&mut self, id: SpaceId) {
        self.note_peak();
        self.job.exit(id);
        self.faults.forget(id);
        if let Some(Process { name, evicted_pages: evicted_pages @ 1.., .. }) = self.processes.remove(&id) {
            self.supervisor.say(&Said::ProcessEnded { name, evicted_pages });
        }
    }
}

fn refusal(error: io::Error) -> Order {
    Order::Refused { error: Errno::from_io_error(&error).unwrap_or(Errno::INVAL).raw_os_error() }
}

/// In constant time.
fn are_equal(one: &Token, other: &Token) -> bool {
    one.iter().zip(other).fold(0, |differences, (one, other)| differences | one ^ other) == 0
}
