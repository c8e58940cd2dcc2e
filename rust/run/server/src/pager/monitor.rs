//! Periodic work: finds what the kernel does not report, and reports to Python.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_run_policy::{Phase, SpaceId};
use weft_sys::readiness::{Interest, wait_for};
use weft_sys::{clock, outage};

use super::Pager;
use super::leaving::Stage;
use crate::supervisor::{Excess, ProcessUse, Said, Use};

/// How often exits and copies on write are looked for while there can be any, and at most which part of the time that takes.
const CHECKED: Duration = Duration::from_millis(4);
const CHECK_PART: u32 = 20;
const REPORTED: Duration = Duration::from_millis(100);
/// Regions are reported on with every so many reports, and released even more rarely: a job often needs freed memory again.
const REPORTS_PER_STATE: u64 = 5;
const REPORTS_PER_RELEASE: u64 = 50;
/// After this long, the job no longer waits for an eviction thread, and counts its pages as unevictable.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// An excess is reported above this part of the limit. That of copies on write is brief, so it must also exceed this size.
const EXCESS_PART: u64 = 10;
const COPIED_BYTES_MIN: u64 = 48 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Monitor {
    /// Whether pages have stayed resident because nothing could store them, since the job was last within `--local`.
    was_full: bool,
    peak_pages: u64,
    next_check: Instant,
    next_report: Instant,
    reports: u64,
    reported_causes: Vec<Excess>,
}

impl Monitor {
    pub fn new() -> Self {
        let now = clock::now();
        Self {
            was_full: false,
            peak_pages: 0,
            next_check: now,
            next_report: now,
            reports: 0,
            reported_causes: Vec::new(),
        }
    }

    /// Checks in this turn.
    pub fn hurry(&mut self) {
        self.next_check = clock::now();
    }
}

impl Pager {
    pub(super) fn monitor(&mut self) {
        let began = clock::now();
        if began >= self.monitor.next_check {
            self.check();
            self.monitor.next_check = began + CHECKED.max(clock::since(began) * CHECK_PART);
        }
        if began >= self.monitor.next_report {
            self.maintain();
            self.monitor.next_report = began + REPORTED;
        }
        let is_exiting = |id: &SpaceId| self.processes[id].evictor.is_none() && !self.job.space(*id).is_unresponsive;
        let may_copy = |id: &SpaceId| self.processes.len() > 1 && self.job.space(*id).counts().shared > 0;
        if self.processes.keys().any(|id| is_exiting(id) || may_copy(id)) {
            self.reactor.wake_at(self.monitor.next_check);
        }
        self.reactor.wake_at(self.monitor.next_report);
    }

    fn check(&mut self) {
        self.ids(|process| process.evictor.is_none() && process.has_exited())
            .into_iter()
            .for_each(|id| self.remove(id));
        for child in self.newcomers.iter_mut().filter_map(|newcomer| newcomer.unborn()) {
            self.job.space_mut(child.space).is_unresponsive = clock::since(child.announced) > SILENCE_MAX;
        }
        let mut has_copied = false;
        for id in self.ids(|_| true) {
            let silence = self.processes[&id].silent_since.map(clock::since);
            self.job.space_mut(id).is_unresponsive = silence.is_some_and(|silence| silence > SILENCE_MAX);
            has_copied |= self.find_copies_on_write(id);
        }
        self.choose_budget();
        // A budget that was raised for lack of remote memory is itself an excess.
        let raised = if self.storage.is_full() { 0 } else { self.job.budget.limit * PAGE_BYTES };
        let limit = self.settings.local_bytes.max(raised);
        let grown = if self.grant.most > self.grant.least { self.grant.most * PAGE_BYTES } else { 0 };
        let charged = self.job.charged() * PAGE_BYTES;
        self.monitor.was_full =
            charged > self.settings.local_bytes && (self.monitor.was_full || self.storage.shortage().is_some());
        let excess = match self.storage.shortage() {
            _ if charged <= grown.max(limit + limit / EXCESS_PART) => None,
            shortage @ Some(_) if self.job.capacity() > 0 => shortage,
            _ if self.job.capacity() > 0 && !self.storage.is_full() && !self.monitor.was_full => {
                Some((Excess::Unevictable, String::new()))
            }
            _ => (has_copied && charged > limit + COPIED_BYTES_MIN).then(|| (Excess::CopyOnWrite, String::new())),
        };
        if let Some((cause, detail)) = excess.filter(|(cause, _)| !self.monitor.reported_causes.contains(cause)) {
            self.monitor.reported_causes.push(cause);
            self.supervisor.say(&Said::Exceeded { cause, detail });
        }
    }

    fn maintain(&mut self) {
        self.waiting.follower.end();
        self.processes.values_mut().for_each(|process| process.uffd.set_paused(false));
        for id in self.ids(|process| process.task.is_none()) {
            if self.job.retry_unevictable(id) || self.has_oversized_batch(id) {
                self.start_round(id);
            }
        }
        self.storage.maintain();
        if self.storage.is_scarce() {
            self.job.drop_clean_copies();
        }
        // Python may be busy, or stopped.
        if !self.supervisor.flush() {
            return;
        }
        self.monitor.reports += 1;
        if self.monitor.reports.is_multiple_of(REPORTS_PER_RELEASE) {
            self.storage.shrink(&mut self.supervisor);
        }
        if self.monitor.reports.is_multiple_of(REPORTS_PER_STATE) {
            self.storage.report(&mut self.supervisor);
        }
        if let Some(age) = outage::age() {
            self.supervisor.say(&Said::Outage {
                age_ms: age.as_millis() as u64,
                stalled_ms: self.faults.current_stall().as_millis() as u64,
            });
        }
        self.report();
    }

    pub(super) fn note_peak(&mut self) {
        self.monitor.peak_pages = self.monitor.peak_pages.max(self.job.resident() + self.job.evicted());
    }

    fn report(&mut self) {
        let (mut unpaged, mut by_space, mut processes) = (0, BTreeMap::new(), Vec::new());
        for (id, process) in &self.processes {
            let (Some(procfs), counts) = (&process.procfs, self.job.space(*id).counts()) else { continue };
            let own = procfs.anonymous_pages().unwrap_or(0).saturating_sub(counts.resident);
            // A child shares its parent's stacks and heap metadata.
            unpaged +=
                own.saturating_sub(process.parent.and_then(|parent| by_space.get(&parent).copied()).unwrap_or(0));
            by_space.insert(*id, own);
            let pageable = counts.resident - if self.monitor.was_full { 0 } else { counts.unevictable };
            processes.push(ProcessUse { pid: procfs.pid, resident_bytes: pageable * PAGE_BYTES });
        }
        let is_paging = self.job.phase() == Phase::Paging;
        self.start_paging_if_due(unpaged);
        self.note_peak();
        let absent: u64 = self.processes.keys().map(|id| self.job.space(*id).counts().evicted).sum();
        let stranded = self.job.budget.storage + self.job.unevictable();
        self.supervisor.say(&Said::Use(Use {
            is_paging,
            budget_bytes: if self.stage == Stage::Serving {
                self.job.budget.limit * PAGE_BYTES
            } else {
                self.settings.local_bytes
            },
            here_bytes: self.job.charged() * PAGE_BYTES,
            stranded_bytes: if self.storage.is_full() { stranded * PAGE_BYTES } else { 0 },
            unpaged_bytes: if is_paging { unpaged * PAGE_BYTES } else { 0 },
            compressed_bytes: self.storage.tier.count() * PAGE_BYTES,
            compressed_memory_bytes: self.storage.tier.memory_pages() * PAGE_BYTES,
            away_bytes: self.job.evicted().saturating_sub(self.storage.tier.count()) * PAGE_BYTES,
            disk_bytes: self.storage.disk_pages() * PAGE_BYTES,
            absent_bytes: absent * PAGE_BYTES,
            whole_bytes: (self.job.resident() + self.job.evicted()) * PAGE_BYTES,
            peak_bytes: self.monitor.peak_pages * PAGE_BYTES,
            stalled_us: self.faults.stalled().as_micros() as u64,
            counts: self.faults.counts,
            evicted_pages: self.job.evictions(),
            estimates: self.job.estimates(),
            processes,
        }));
    }

    /// Sends the last reports. This kills the processes that are left.
    pub(super) fn conclude(&mut self) {
        self.ids(|_| true).into_iter().for_each(|id| self.remove(id));
        self.report();
        let began = clock::now();
        while !self.supervisor.flush() && clock::since(began) < FLUSH_TIMEOUT {
            let _ = wait_for(self.supervisor.connection.as_fd(), Interest::WRITE, REPORTED);
        }
    }
}
