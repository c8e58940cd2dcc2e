//! The event loop. Each file of this folder has one of its duties.

mod events;
mod eviction;
mod faults;
mod forks;
mod headroom;
mod installing;
mod joining;
mod leaving;
mod loading;
mod monitor;
mod read_only;
mod requests;
mod storing;
mod waiting;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::net::{SocketAddrUnix, getsockname};
use weft_page_io::{Dialing, IoOptions, Reactor};
use weft_page_removal::EvictionMethod;
use weft_page_store::BlockCompressor;
use weft_paging::PAGE_BYTES;
use weft_run_policy::{Job, SpaceId, ZEROED_PAGES_MAX};
use weft_run_protocol::{Method, ROUND_BLOCKS};
use weft_sys::fork_join::ForkJoin;
use weft_sys::memory::Mapping;
use weft_sys::readiness::Waker;
use weft_sys::{clock, cpu, reclaim};

use crate::process::Process;
use crate::settings::Settings;
use crate::storage::Storage;
use crate::storage::reads::Reads;
use crate::supervisor::{Heard, Supervisor};
use crate::watchdog::Watchdog;
use crate::watched::Watched;

/// After an event is read, the kernel refuses installs until the thread that caused it has run. That is polled for this long,
/// and then once in a pause.
const RETRY_SPIN: Duration = Duration::from_micros(200);
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Each shard takes at least one block of a batch.
const SHARDS_MAX: usize = ROUND_BLOCKS;

struct Pager {
    settings: Settings,
    options: IoOptions,
    stage: leaving::Stage,
    method: Method,
    /// How many eviction threads may evict at once.
    evictors_max: usize,
    /// How many blocks the batches of all processes may have together, where eviction copies.
    copied_blocks: usize,
    job: Job,
    grant: headroom::Grant,
    /// What the pool had free, if the job has started without knowing that and Python has asked since.
    pool_bytes: Option<u64>,
    processes: BTreeMap<SpaceId, Process>,
    newcomers: Vec<joining::Newcomer>,
    faults: faults::Faults,
    /// Never written, so it takes no memory.
    zeros: Mapping,
    waiting: waiting::Waiting,
    shards: ForkJoin,
    /// One for each position in a batch.
    compressors: [BlockCompressor; ROUND_BLOCKS],
    storage: Storage,
    loads: loading::Loads,
    monitor: monitor::Monitor,
    /// Since when the kernel has refused an install in every turn.
    retrying_since: Option<Instant>,
    supervisor: Supervisor,
    watchdog: Option<Watchdog>,
    /// That of the first listener. Mailboxes have it too, so that the watchdog finds the processes that map one.
    name: String,
    listeners: Vec<Watched<OwnedFd>>,
    reactor: Reactor,
}

/// Pages the processes that connect to one of the `listeners`, until the other end of `control` is shut down.
///
/// # Errors
/// A variable is invalid, or this process has run out of descriptors. The kernel then kills the connected processes.
pub fn serve(listeners: Vec<OwnedFd>, control: OwnedFd, settings: Settings) -> io::Result<()> {
    assert!((1..=SHARDS_MAX).contains(&settings.shards));
    let _ = rustix::thread::set_name(c"weft-pager");
    let mut pager = Pager::new(listeners, control, settings)?;
    loop {
        pager.wait()?;
        if pager.supervisor.connection.is_ready(&pager.reactor) {
            match pager.supervisor.hear()? {
                Some(Heard::Leave {}) => pager.begin_leaving(),
                Some(Heard::Local { least_bytes, most_bytes }) => {
                    (pager.grant.least, pager.grant.most) = (least_bytes / PAGE_BYTES, most_bytes / PAGE_BYTES);
                    pager.choose_budget();
                }
                Some(Heard::Pool { free_bytes }) => pager.pool_bytes = Some(free_bytes),
                Some(Heard::Watchdog(socket)) => pager.watchdog = Some(Watchdog::new(socket)),
                Some(heard) => pager.storage.heed(heard)?,
                None => break,
            }
        }
        pager.turn()?;
    }
    pager.conclude();
    Ok(())
}

impl Pager {
    fn new(listeners: Vec<OwnedFd>, control: OwnedFd, settings: Settings) -> io::Result<Self> {
        let options = IoOptions { outage_timeout: settings.outage_timeout, ..IoOptions::default() };
        options.check().map_err(io::Error::other)?;
        let mut reactor = Reactor::new(Arc::new(Waker::new()?), Dialing::Threads)?;
        listeners.iter().try_for_each(|listener| rustix::io::ioctl_fionbio(listener, true))?;
        let address = SocketAddrUnix::try_from(getsockname(&listeners[0])?)?;
        let moves = EvictionMethod::of_this_machine() == EvictionMethod::Move;
        let storage = Storage::new(&settings, &options, reactor.waker())?;
        let reads = Reads::new(options.buffer_bytes, settings.shards, reactor.waker())?;
        let mut shards = ForkJoin::default();
        while shards.thread_count() < settings.shards {
            shards.add(|body| weft_page_io::spawn("weft-shard", body)).map_err(io::Error::other)?;
        }
        Ok(Self {
            settings,
            stage: leaving::Stage::Serving,
            method: if moves { Method::Move } else { Method::Copy { protects: reclaim::protection_keeps_pins() } },
            evictors_max: cpu::allowed_count().clamp(2, 4),
            copied_blocks: cpu::allowed_count().min(settings.shards * eviction::COPIED_BLOCKS),
            job: Job::new(settings.local_bytes / PAGE_BYTES),
            grant: headroom::Grant::new(settings.local_bytes / PAGE_BYTES),
            pool_bytes: None,
            processes: BTreeMap::new(),
            newcomers: Vec::new(),
            faults: faults::Faults::default(),
            waiting: waiting::Waiting::new(&options),
            zeros: Mapping::anonymous((2 * ZEROED_PAGES_MAX * PAGE_BYTES) as usize, false)?,
            shards,
            compressors: Default::default(),
            storage,
            loads: loading::Loads::new(reads),
            monitor: monitor::Monitor::new(),
            retrying_since: None,
            supervisor: Supervisor::new(control, &mut reactor)?,
            watchdog: None,
            name: String::from_utf8_lossy(address.abstract_name().unwrap_or_default()).into_owned(),
            listeners: listeners.into_iter().map(|it| Watched::new(it, &mut reactor)).collect::<io::Result<_>>()?,
            options,
            reactor,
        })
    }

    fn turn(&mut self) -> io::Result<()> {
        for id in self.ids(|_| true) {
            self.poll_evictor(id);
            if self.processes.contains_key(&id) {
                self.poll_kernel(id)?;
            }
        }
        if let Some(watchdog) = &mut self.watchdog {
            watchdog.hold(
                self.processes
                    .iter()
                    .filter(|(_, it)| it.connection().is_none())
                    .map(|(id, it)| (*id, it.uffd.as_fd())),
            );
        }
        self.poll_newcomers();
        self.monitor();
        self.storage.advance(&mut self.job);
        if !self.job.slots.is_swept() {
            self.reactor.wake_at(self.reactor.now());
        }
        self.advance_tasks();
        self.serve_faults();
        self.advance_loads();
        self.start_evictions();
        self.advance_leaving();
        self.schedule_retry();
        Ok(())
    }

    fn schedule_retry(&mut self) {
        let mut must_retry = false;
        for process in self.processes.values_mut() {
            process.mailbox.iter().for_each(|mailbox| mailbox.set_refused(process.must_retry));
            must_retry |= std::mem::take(&mut process.must_retry);
        }
        self.retrying_since = must_retry.then(|| self.retrying_since.unwrap_or_else(clock::now));
        match self.retrying_since {
            Some(since) if clock::since(since) < RETRY_SPIN => {
                std::thread::yield_now();
                self.reactor.wake_at(since);
            }
            Some(_) => self.reactor.wake_at(clock::now() + RETRY_PAUSE),
            None => {}
        }
    }

    fn ids(&self, is_wanted: impl Fn(&Process) -> bool) -> Vec<SpaceId> {
        self.processes.iter().filter(|(_, process)| is_wanted(process)).map(|(id, _)| *id).collect()
    }

    fn process(&mut self, id: SpaceId) -> &mut Process {
        self.processes.get_mut(&id).expect("it has not exited")
    }

    /// Registers pages of a process with its userfaultfd.
    fn register(&mut self, id: SpaceId, pages: std::ops::Range<u64>) -> io::Result<()> {
        let (address, bytes) = (pages.start * PAGE_BYTES, pages.end.saturating_sub(pages.start) * PAGE_BYTES);
        self.processes[&id].uffd.register_at(address, bytes, self.method == Method::Copy { protects: true })?;
        self.job.space_mut(id).registered.insert(pages);
        Ok(())
    }
}
