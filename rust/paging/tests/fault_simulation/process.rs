//! One simulated process: its threads, its evictor, its lenders, and the event loop around its table.

use std::time::{Duration, Instant};

use weft_paging::faults::{Fault, FaultTable, Limits, Memory, Read};

use crate::Random;
use crate::memory::{LENDERS, Model, PAGES, Page, lender_of};

const DEADLINE: Duration = Duration::from_secs(1);
/// The longest that a thread may wait: the deadline, the grace of a late read, and the slack of the checks.
const FAULT_MAX: Duration = Duration::from_millis(1400);
/// The longest that a responsive lender takes.
const REPLY_MAX_US: u64 = 30_000;

/// A defect that is planted in the model, to show that the checks find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    InstallsStalePages,
    ForgetsToWake,
}

/// How often each kind of event happened.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    pub touches: u64,
    pub replies: u64,
    pub lost_replies: u64,
    pub pages_given_up: u64,
    pub stale_pages: u64,
    pub evictions: u64,
    pub forks: u64,
    pub queued: u64,
}

/// A read on the network. The lender takes the content at `served_at`, which may be long before it arrives.
struct Packet {
    read: Read,
    served_at: Instant,
    arrives_at: Instant,
    content: Option<Vec<u64>>,
    fails: bool,
}

pub struct Process {
    table: FaultTable<Vec<u64>>,
    model: Model,
    limits: Limits,
    /// For each thread its next page, and its stride; 0 for random access.
    threads: Vec<(u64, i64)>,
    network: Vec<Packet>,
    /// Until when each lender is unresponsive. Lender 0 never is, and never fails.
    stopped_until: [Instant; LENDERS],
    /// When the loop asked to be woken, and whether anything else has woken it.
    timer: Option<Instant>,
    is_woken: bool,
    version: u64,
}

impl Process {
    pub fn new(random: &mut Random, flaw: Option<Flaw>, now: Instant) -> Self {
        Self::with((1..=PAGES).collect(), random, flaw, now)
    }

    /// A child sees what its parent held, through a table of its own.
    pub fn fork(&self, random: &mut Random, now: Instant) -> Self {
        Self::with(self.model.truth.clone(), random, self.model.flaw, now)
    }

    fn with(content: Vec<u64>, random: &mut Random, flaw: Option<Flaw>, now: Instant) -> Self {
        let outage_timeout = DEADLINE / 4 * u32::from(random.one_in(3));
        let limits = Limits {
            deadline: DEADLINE - outage_timeout,
            outage_timeout,
            buffer_pages: 256 << random.below(3),
            parked_max: Duration::from_millis(50 * random.below(3)),
            retry_pause: random.one_in(3).then_some(Duration::from_millis(50)),
        };
        let threads = vec![(0, 0); 1 << random.below(7)];
        let model = Model::new(content, threads.len(), 256 + random.below(1024), flaw);
        let (table, network, stopped_until) = (FaultTable::new(limits), Vec::new(), [now; LENDERS]);
        Self { table, model, limits, threads, network, stopped_until, timer: None, is_woken: false, version: PAGES }
    }

    pub fn step(&mut self, random: &mut Random, now: Instant, seen: &mut Seen) -> Result<(), String> {
        for _ in 0..random.below(4) {
            self.run_thread(random, now, seen);
        }
        self.disturb(random, now, seen);
        self.turn(random, now, seen)?;
        self.check(now, seen)
    }

    /// Without new faults, everything ends, and all capacity and buffers come back.
    pub fn drain(&mut self, random: &mut Random, mut now: Instant, seen: &mut Seen) -> Result<(), String> {
        for _ in 0..2000 {
            now += Duration::from_millis(2);
            self.turn(random, now, seen)?;
            self.check(now, seen)?;
        }
        let is_idle = self.table.is_idle() && self.table.waiting() == 0 && self.timer.is_none();
        if is_idle && self.model.reserved == 0 && self.model.buffers.is_empty() {
            Ok(())
        } else {
            Err("something is still pending".to_owned())
        }
    }

    /// A thread touches pages until one is missing.
    fn run_thread(&mut self, random: &mut Random, now: Instant, seen: &mut Seen) {
        let thread = random.below(self.threads.len() as u64) as usize;
        for _ in 0..if self.model.waiting[thread].is_none() { 64 } else { 0 } {
            let (page, stride) = self.threads[thread];
            let write = random.one_in(4);
            match self.model.pages[page as usize] {
                Page::Resident(_) if write => {
                    self.version += 1;
                    self.model.truth[page as usize] = self.version;
                    self.model.set(page, Page::Resident(self.version));
                }
                Page::Resident(_) | Page::Poisoned => {}
                Page::Remote | Page::Compressed(_) => {
                    (self.model.waiting[thread], self.is_woken) = (Some((page, now)), true);
                    return self.table.add(Fault { page, write, thread: thread as u32 + 1, since: now });
                }
            }
            seen.touches += 1;
            let next =
                page.checked_add_signed(stride).filter(|next| stride != 0 && *next < PAGES && !random.one_in(500));
            let anew =
                |random: &mut Random| (random.below(PAGES), [0, 0, 0, 1, 1, -1, 3, 16][random.below(8) as usize]);
            self.threads[thread] = next.map_or_else(|| anew(random), |next| (next, stride));
        }
    }

    /// Evicts, drops and moves pages, and stops lenders.
    fn disturb(&mut self, random: &mut Random, now: Instant, seen: &mut Seen) {
        let model = &mut self.model;
        let first = random.below(PAGES / 64) * 64;
        if model.resident + model.reserved + 128 > model.limit && !random.one_in(3) {
            let compresses = random.one_in(3);
            for page in (first..first + 64).filter(|page| !model.evicting.contains_key(page)).collect::<Vec<_>>() {
                let (Page::Resident(content) | Page::Compressed(content)) = model.pages[page as usize] else {
                    continue;
                };
                model.in_flight.begin_eviction(page, 1, 0);
                if compresses {
                    model.in_flight.end_eviction(page);
                    model.set(page, Page::Compressed(content));
                } else {
                    model.evicting.insert(page, content);
                    model.set(page, Page::Remote);
                }
                seen.evictions += 1;
            }
            self.is_woken = true;
        }
        if random.one_in(8) {
            // The lenders acknowledge the evicted pages.
            for (page, content) in std::mem::take(&mut model.evicting) {
                model.stored[page as usize] = content;
                model.in_flight.end_eviction(page);
            }
        }
        if random.one_in(40) {
            let pages = first + random.below(32)..first + 32 + random.below(32);
            model.in_flight.drop_range(pages.start, pages.end);
            model.in_flight.stay_all(pages.start, pages.end);
            for page in pages {
                (model.truth[page as usize], model.stored[page as usize]) = (0, 0);
                model.evicting.remove(&page);
                model.set(page, Page::Remote);
            }
        }
        if random.one_in(100) {
            // `mremap` wakes the threads of a range. They fault again while the table still has their first faults.
            (first..PAGES.min(first + 256)).for_each(|page| model.wake(page));
        }
        if random.one_in(1500) {
            self.stopped_until[1 + random.below(LENDERS as u64 - 1) as usize] =
                now + Duration::from_millis(random.below(2000));
        }
    }

    /// One turn of the event loop, if anything has woken it.
    fn turn(&mut self, random: &mut Random, now: Instant, seen: &mut Seen) -> Result<(), String> {
        for packet in self.network.iter_mut().filter(|packet| now >= packet.served_at && packet.content.is_none()) {
            packet.content = Some(packet.read.run.pages().map(|page| self.model.stored[page as usize]).collect());
        }
        let mut arrived: Vec<Packet> = self.network.extract_if(.., |packet| now >= packet.arrives_at).collect();
        let mut is_due =
            std::mem::take(&mut self.is_woken) || !arrived.is_empty() || self.timer.is_some_and(|timer| now >= timer);
        while is_due {
            let mut reads = Vec::new();
            self.table.request(&mut self.model, now, &mut reads);
            reads.into_iter().try_for_each(|read| self.send(read, random, now, seen))?;
            for Packet { read, content, fails, .. } in arrived.drain(..) {
                seen.replies += 1;
                let result = content.filter(|_| !fails).map(|content| (content, read.run.count)).ok_or(());
                self.table.complete(&mut self.model, read.id, result, now);
            }
            is_due = self.table.install(&mut self.model, now);
            self.timer = self.table.sleep_max().map(|limit| now + limit);
        }
        Ok(())
    }

    fn send(&mut self, read: Read, random: &mut Random, now: Instant, seen: &mut Seen) -> Result<(), String> {
        let buffer = read.buffer..read.buffer + read.run.count;
        let overlaps = self.model.buffers.values().any(|other| other.start < buffer.end && buffer.start < other.end);
        if overlaps || buffer.end > self.limits.buffer_pages || self.model.buffers.insert(read.id, buffer).is_some() {
            return Err(format!("{read:?} shares its id or its buffer, or exceeds the pool"));
        }
        let lender = lender_of(read.run.first);
        let served_at = self.stopped_until[lender].max(now) + Duration::from_micros(random.below(REPLY_MAX_US / 3));
        let mut arrives_at = served_at + Duration::from_micros(random.below(REPLY_MAX_US / 3 * 2));
        let mut fails = lender != 0 && random.one_in(100);
        if lender != 0 && random.one_in(300) {
            // The reply is lost, and the channel misses the deadline too.
            (arrives_at, fails) = (read.deadline + 2 * DEADLINE, random.one_in(2));
            seen.lost_replies += 1;
        } else if arrives_at > read.deadline {
            (arrives_at, fails) = (read.deadline, true);
        }
        self.network.push(Packet { read, served_at, arrives_at, content: None, fails });
        Ok(())
    }

    fn check(&mut self, now: Instant, seen: &mut Seen) -> Result<(), String> {
        let model = &mut self.model;
        seen.stale_pages += std::mem::take(&mut model.stale_pages);
        seen.queued += std::mem::take(&mut model.queued);
        seen.pages_given_up += model.given_up.len() as u64;
        if let Some(page) = model.wrong {
            return Err(format!("page {page} was installed with wrong content"));
        }
        if let Some(page) = model.given_up.drain(..).find(|page| lender_of(*page) == 0) {
            return Err(format!("page {page} was given up, although its lender is healthy"));
        }
        if let Some((page, _)) = model.waiting.iter().flatten().find(|(_, since)| now - *since > FAULT_MAX) {
            return Err(format!("a thread still waits for page {page} after its deadline"));
        }
        let held: usize = model.buffers.values().map(ExactSizeIterator::len).sum();
        if held as u64 != model.reserved {
            return Err(format!("reads of {held} pages hold room for {}", model.reserved));
        }
        Ok(())
    }
}
