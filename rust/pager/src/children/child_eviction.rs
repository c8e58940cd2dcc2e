//! Keeps a forked child within its part of the budget. This runs between two turns of the child's fault loop, so a child that
//! fetches faster than its pages are evicted waits, and no fault is served while a page is on its way out.
//!
//! * What if the child writes to a page meanwhile? It is moved out atomically, as the parent's are. A later write faults.
//! * How is a page known to be unmodified? By the checksum of what was installed. It is then dropped, and fetched again.
//! * Where does a modified page go? To a slot that belongs to this child and its later children.
//! * What if there is none? The page goes back, the child exceeds its part, and says so.
//! * What if the parent evicts or overwrites shared pages? That frees nothing. What it evicts is charged at once. Only the page
//!   tables of both show the others, so they are sampled, and scanned completely if there are many. Charging comes before evicting.
//! * What if a page is shared with a sibling? The kernel moves only exclusive pages, so the child copies each batch first.

use std::time::{Duration, Instant};

use weft_paging::PAGE_BYTES;
use weft_paging::readahead::Run;
use weft_paging::residency::BLOCK_PAGES;
use weft_sys::clock;
use weft_sys::memory::Span;
use weft_sys::reclaim::collect_new_pages;
use weft_sys::uffd::{Halt, Message, Why};

use crate::children::child_faults::ChildFaults;
use crate::children::child_link::ChildLink;
use crate::children::orders::{Action, Order};
use crate::eviction_method::EvictionMethod;
use crate::page_hash::checksum;
use crate::page_source::PAGE;
use crate::residency::removal::Pages;
use weft_paging::page_bits::{bits_between, bits_of, first_of, runs_of};

/// Blocks that are evicted together: 4 MiB, so that the round trip of their modified pages hardly counts.
const EVICTED_BLOCKS: usize = 16;
const BLOCK_BYTES: usize = BLOCK_PAGES as usize * PAGE;
/// Blocks of shared pages that a check samples, in about a millisecond.
const SAMPLED_BLOCKS: usize = 64;
/// All are scanned if the sample has so many pages that are no longer shared: a 64th of it.
const SCAN_FROM_PAGES: u64 = 64;
/// The time between two checks, after one that found pages to charge and after one that found none.
const CHECK_PAUSE_MIN: Duration = Duration::from_millis(10);
const CHECK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Children are checked as often as so many, however many they are. Hundreds would otherwise use up the CPUs.
const FEW_CHILDREN: usize = 8;
/// How long a child's evicting thread may be absent or silent before the child counts as unable to evict.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long eviction rests after it has failed.
const FAILURE_PAUSE: Duration = Duration::from_millis(500);
/// Reclaim misses a page that waits in a list of another CPU, so evicting all pages by copying may take several passes.
const RECLAIM_PASSES: usize = 3;
/// An excess of so many pages is not reported.
const UNREPORTED_PAGES: u64 = 4096;
const UNEVICTABLE: &str = "its pages are locked, pinned or not writable (`mprotect`); raise the limit";

/// When the next steps are due for one child.
pub(super) struct ChildEviction {
    write_patience: Duration,
    /// Since when no check has got an answer from the child.
    silent_since: Option<Instant>,
    next_check: Instant,
    check_pause: Duration,
    next_eviction: Instant,
    /// Why the last eviction failed, if it did.
    failure: Option<String>,
    has_reported: bool,
}

impl ChildEviction {
    /// For one of so many `children`.
    pub fn new(write_patience: Duration, children: usize) -> Self {
        // A child that runs another program at once is left alone.
        let (check_pause, now) =
            (if crowd(children) > 1 { CHECK_PAUSE_MAX } else { 2 * CHECK_PAUSE_MIN }, clock::now());
        let next_check = now + check_pause * crowd(children);
        Self {
            write_patience,
            silent_since: None,
            next_check,
            check_pause,
            next_eviction: now,
            failure: None,
            has_reported: false,
        }
    }

    /// Whether [`step`](Self::step) has work to do.
    pub fn is_due(&self, faults: &ChildFaults, allowed: u64) -> bool {
        let now = clock::now();
        now >= self.next_check || now >= self.next_eviction && faults.pages.count() > allowed
    }

    /// Charges the pages that are no longer shared, and evicts until the child has at most `allowed` pages. Returns whether
    /// it stopped early for the next check, and is to be called again before any fault is served.
    pub fn step(&mut self, faults: &mut ChildFaults, allowed: u64, children: usize) -> bool {
        let now = clock::now();
        if now >= self.next_check {
            self.check(faults, children);
        }
        if now < self.next_eviction {
            return false;
        }
        // Each block is tried once.
        let mut tries = faults.pages.count() / BLOCK_PAGES / EVICTED_BLOCKS as u64 + 2;
        while faults.pages.count() > allowed {
            for (block, pages) in faults.pages.oldest(EVICTED_BLOCKS) {
                order(faults, Action::Unshare, block, pages);
            }
            if faults.link.exists() && !faults.link.is_ready() {
                if self.is_silent() {
                    self.failure = Some("it is stopped, and cannot evict pages until it continues".into());
                }
                self.next_eviction = clock::now() + CHECK_PAUSE_MIN;
                return false;
            }
            faults.is_full = true;
            let before = faults.pages.count();
            let failure = match faults.link.exists() {
                true => self.evict(faults, allowed - allowed / 8).err(),
                false => Some(
                    "it cannot evict pages, because it was not created by `fork`, has dropped privileges or has \
                         entered a namespace"
                        .into(),
                ),
            };
            let has_evicted = faults.pages.count() < before;
            tries -= u64::from(!has_evicted);
            self.failure = failure.or_else(|| (tries == 0).then(|| UNEVICTABLE.into()));
            if self.failure.is_some() {
                self.next_eviction = clock::now() + FAILURE_PAUSE;
                return false;
            }
            if has_evicted && clock::now() >= self.next_check {
                return true;
            }
        }
        self.failure = None;
        false
    }

    /// Answers [`MeetingPages::evict_inherited`](super::orders::MeetingPages::evict_inherited). If the child has missed an
    /// order, the request stays pending, and the fault loop calls this again.
    pub fn evict_all(&mut self, faults: &mut ChildFaults) {
        let late_answers = faults.link.late_answers();
        let has_missed_orders =
            |link: &mut ChildLink| link.exists() && (!link.is_ready() || link.late_answers() != late_answers);
        for (block, shared) in faults.pages.sample_shared(1) {
            faults.pages.charge(block, shared, |_| 0);
        }
        let blocks = faults.pages.oldest(usize::MAX);
        blocks.iter().for_each(|&(block, pages)| _ = order(faults, Action::Unshare, block, pages));
        if has_missed_orders(&mut faults.link) {
            return;
        }
        (faults.is_full, faults.is_stressed) = (true, false);
        for _ in 0..RECLAIM_PASSES {
            let batches = faults.pages.oldest(usize::MAX).len().div_ceil(EVICTED_BLOCKS);
            (0..batches).for_each(|_| drop(self.evict(faults, 0)));
            if has_missed_orders(&mut faults.link) {
                faults.is_stressed = true;
                return;
            }
            if faults.pages.count() == 0 || faults.meeting_pages.method != EvictionMethod::Copy {
                break;
            }
            collect_new_pages();
        }
        // If this fails, the thread faults again.
        let address = faults.meeting_pages.stress_address();
        let _ = faults.uffd.zero(address, PAGE).map_err(|_| faults.uffd.wake(address, PAGE));
    }

    /// Charges pages that are no longer shared. This takes at most half of the time.
    fn check(&mut self, faults: &mut ChildFaults, children: usize) {
        let (began, stride) = (clock::now(), faults.pages.shared_blocks().div_ceil(SAMPLED_BLOCKS).max(1));
        let is_ready = faults.link.is_ready();
        self.silent_since = if is_ready { None } else { self.silent_since.or(Some(began)) };
        let (unscanned, mut found) = (faults.pages.budget().unscanned(), 0);
        if is_ready || self.is_silent() {
            found = charge_unshared(faults, stride, is_ready);
            if stride > 1 && found.max(unscanned / stride as u64) >= SCAN_FROM_PAGES {
                found += charge_unshared(faults, 1, is_ready);
                faults.pages.budget().note_scanned(unscanned);
            } else if stride == 1 {
                faults.pages.budget().note_scanned(unscanned);
            }
        }
        self.check_pause = if found > 0 { CHECK_PAUSE_MIN } else { (self.check_pause * 5 / 4).min(CHECK_PAUSE_MAX) };
        self.next_check = clock::now() + (self.check_pause * crowd(children)).max(clock::since(began));
    }

    fn is_silent(&self) -> bool {
        self.silent_since.is_some_and(|since| clock::since(since) > SILENCE_MAX)
    }

    /// Whether the last eviction failed.
    pub fn is_failing(&self) -> bool {
        self.failure.is_some()
    }

    /// Returns why eviction fails, the first time that this leaves the child with more than `allowed` pages.
    pub fn unreported_excess(&mut self, faults: &ChildFaults, allowed: u64) -> Option<&str> {
        let cause = self.failure.as_deref()?;
        let is_due = !self.has_reported && faults.pages.count() > allowed + UNREPORTED_PAGES && !faults.is_gone();
        self.has_reported |= is_due;
        is_due.then_some(cause)
    }

    /// Evicts one batch of the oldest blocks, or until the child has `wanted` pages.
    ///
    /// # Errors
    /// Why modified pages could not be stored. They are back in the child.
    fn evict(&self, faults: &mut ChildFaults, wanted: u64) -> Result<(), String> {
        // The parent may serve hundreds of children, so none keeps a buffer, and only modified blocks advance in it.
        let mut buffer = vec![0; EVICTED_BLOCKS * BLOCK_BYTES];
        let (mut unused, mut modified) = (buffer.chunks_exact_mut(BLOCK_BYTES).peekable(), Vec::new());
        settle(faults);
        for index in 0..EVICTED_BLOCKS {
            let content = &mut **unused.peek_mut().expect("each block takes at most one");
            // A fork or a `MADV_DONTNEED` must not be followed while modified pages are neither in the child nor stored.
            let is_wanted = faults.pages.count() > wanted && (index == 0 || !is_changing(faults));
            let Some((block, each)) = is_wanted.then(|| faults.pages.take_oldest()).flatten() else { break };
            let (mapped, moved) =
                for_each_part(faults, block, each.pages, |faults, part| evict_part(faults, part, content));
            let page_of = |index: u32| &content[index as usize * PAGE..][..PAGE];
            let differs = |index: &u32| checksum(page_of(*index)) != each.sums[*index as usize];
            let changed = bits_of(moved).filter(differs).fold(0, |bits, index| bits | 1 << index);
            for (index, count) in runs_of(changed) {
                let run = Run { first: first_of(block) + u64::from(index), count };
                faults.in_flight.drop_range(run.first, run.pages().end);
                modified.push((run, Span::of_const(&content[index as usize * PAGE..][..count as usize * PAGE])));
            }
            faults.pages.put_back(block, &each, mapped & !moved);
            if changed != 0 {
                unused.next();
            }
        }
        let writes: Vec<_> = modified.iter().map(|(run, content)| (run.first * PAGE_BYTES, *content)).collect();
        let stored = faults.child.memory.store(&writes, self.write_patience);
        if stored.is_err() {
            faults.put_back(&modified);
        }
        if !faults.deferred.is_empty() {
            faults.follow_change();
        }
        stored
    }
}

/// How many times as long the pauses between checks are with so many children.
fn crowd(children: usize) -> u32 {
    (children / FEW_CHILDREN).max(1) as u32
}

/// Charges the pages that the child no longer shares with the parent, in every `stride`-th shared block. Returns how many
/// they are. Unless the child `answers`, it is assumed to have all that it began with.
///
/// Orphans are missed while the parent shares its new copy with a later child.
fn charge_unshared(faults: &mut ChildFaults, stride: usize, answers: bool) -> u64 {
    let mut found = 0;
    for (block, shared) in faults.pages.sample_shared(stride) {
        let in_parent = faults.child.span.base() as u64 + first_of(block) * PAGE_BYTES;
        let kept = faults.child.parents_pages.as_ref().and_then(|pages| pages.shared(in_parent).ok());
        let left = shared & !kept.unwrap_or(u64::MAX);
        let (_, exclusive) = order(faults, Action::FindExclusive, block, shared);
        let orphans = match left & !exclusive {
            pages if answers => order(faults, Action::FindPresent, block, pages).1,
            pages => pages,
        };
        faults.pages.charge(block, exclusive | orphans, |_| 0);
        faults.pages.mark_orphans(block, orphans);
        found += u64::from((exclusive | orphans).count_ones());
    }
    found
}

/// Gives an order for pages of a block; see [`for_each_part`].
fn order(faults: &mut ChildFaults, action: Action, block: u32, pages: u64) -> (u64, u64) {
    for_each_part(faults, block, pages, |faults, part| {
        faults.link.order(Order { action, address: part.base, pages: part.bits })
    })
}

/// Has the child evict pages, and returns those that it has.
fn evict_part(faults: &mut ChildFaults, part: Pages, content: &mut [u8]) -> u64 {
    let copies = faults.meeting_pages.method == EvictionMethod::Copy;
    if copies {
        faults.link.order(Order { action: Action::Prepare, address: part.base, pages: part.bits });
        // If it has faulted, it waits for this thread.
        if !faults.link.is_ready() {
            return 0;
        }
    }
    faults.link.evict(part, copies.then_some(&faults.uffd), content, &mut faults.deferred)
}

/// Calls `ask` for pages of a block, in as many parts as the child has moved them to. Returns those that it maps at all,
/// and those of the answers.
fn for_each_part(
    faults: &mut ChildFaults,
    block: u32,
    pages: u64,
    mut ask: impl FnMut(&mut ChildFaults, Pages) -> u64,
) -> (u64, u64) {
    let (mut left, mut mapped, mut answered) = (pages, 0, 0);
    while left != 0 {
        let index = u64::from(left.trailing_zeros());
        let Some((address, contiguous)) = faults.child.window.address_of((first_of(block) + index) * PAGE_BYTES) else {
            left &= left - 1;
            continue;
        };
        let pages = left & bits_between(index, index + contiguous / PAGE_BYTES);
        answered |= ask(faults, Pages { base: address.wrapping_sub(index * PAGE_BYTES), bits: pages });
        (left, mapped) = (left & !pages, mapped | pages);
    }
    (mapped, answered)
}

/// Returns when the window matches the child's address space; see [`crate::window::kernel_messages`].
fn settle(faults: &mut ChildFaults) {
    while is_changing(faults) {
        faults.follow_change();
    }
}

/// Whether the child has changed its address space, and the kernel's message is not handled yet.
fn is_changing(faults: &ChildFaults) -> bool {
    faults.deferred.iter().any(|message| !matches!(message, Message::Fault { .. }))
        || matches!(faults.uffd.protect(0, 0, false), Err(Halt { why: Why::Changing, .. }))
}
