//! Gives lent memory back to the machine's programs, before the kernel has to kill a process for it.
//!
//! A thread reads how much memory is available, more often when little is. If programs will soon have taken it, the
//! thread drops blocks of caches, and then spills extents to the disk (see [`LentMemory`]). It does not wait for the
//! disk: the kernel can reclaim a file's pages, and makes a program wait for them. When there has been space for a
//! while, the extents return to memory.
//!
//! The thread has real-time priority where that is allowed. With a share of a busy CPU, it frees memory at a fifth of the
//! rate at which a program takes it. Returning extents is never urgent, and runs at ordinary priority.
//!
//! What if a program is faster than this thread for long? With swap, the kernel moves pages itself. Without it, the
//! kernel kills the node. So there, *quiet* extents, which are hardly written to, spill ahead of need, slowly, until
//! the rest could spill in time. They stay in the kernel's cache and are read as fast as before. An extent returns to
//! memory as soon as it is written to again, because the kernel would slow its writer down to the disk's speed. Spilling
//! ahead of need does wait for the disk, in a second thread, so that a disk that fails then loses nothing.
//!
//! It is not a task of the node's event loop, because a program can take a gigabyte in less time than that may need for
//! a turn. Moving extents to other machines takes seconds, and is left to the node and the coordinator.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use weft_sys::lent_memory::{Haste, LentMemory, PIECE_BYTES};
use weft_sys::lock::MutexExt;
use weft_sys::memory_left_for_others::{Memory, free_swap_bytes, memory, own_shared_bytes, stalled};
use weft_sys::promised_memory::promised_bytes;
use weft_sys::realtime;

use crate::lender::disk_watch::{DiskTrouble, DiskWatch};
use crate::{Caches, Extent};

/// The part of all memory that stays available, with its bounds. `agent/memory_offer.py` has the same, and offers less.
const RESERVE_PART: u64 = 32;
const RESERVE_MIN: u64 = 16 << 20;
const RESERVE_MAX: u64 = 256 << 20;
/// If programs wait for memory for more of their time than the first, this part of all memory does not count as
/// available. The kernel counts cached files, also those that programs read all the time.
const STALLED_MAX: f64 = 0.1;
const STALLED_PART: u64 = 8;
/// Programs are expected to take this many times as much again as they took in the last [`GROWTH_TIME`]. A program
/// takes memory up to four times as fast as it spills, so spilling needs that head start.
const GROWTH_TIMES: u64 = 4;
const GROWTH_TIME: Duration = Duration::from_secs(1);
/// Programs that take memory at this rate find the reserve untouched at the next reading.
const TAKEN_BYTES_PER_S_MAX: f64 = 8e9;
/// A reading takes about 0.2 ms.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long there must be space before extents return. It doubles each time that they spill again soon, which keeps a
/// program that runs every minute from wearing the disk.
const CALM_FIRST: Duration = Duration::from_secs(10);
const CALM_LONGEST: Duration = Duration::from_secs(600);

/// An extent is quiet if less than this was stored in each second of the time that follows. That time doubles whenever a
/// quiet extent is written to again, so one that is written now and then is not copied again and again.
const QUIET_BYTES_MAX: u64 = 256 << 10;
const QUIET_FIRST: Duration = Duration::from_secs(30);
const QUIET_LONGEST: Duration = Duration::from_secs(4 * 3600);
/// The pause after each piece that spills ahead of need. That leaves most of a disk to the owner.
const PAUSE_AHEAD: Duration = Duration::from_millis(50);

/// What to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Spill,
    /// There is space for extents that have spilled.
    Unspill,
    Wait,
}

/// Decides from readings of the machine's memory. It has no clock and does no I/O.
#[derive(Debug)]
struct Forecast {
    /// What would have been available without lending, at each reading of the last [`GROWTH_TIME`].
    idle: VecDeque<(Instant, u64)>,
    short_at: Option<Instant>,
    has_returned: bool,
    calm: Duration,
}

impl Forecast {
    fn new() -> Self {
        Self { idle: VecDeque::new(), short_at: None, has_returned: false, calm: CALM_FIRST }
    }

    /// `lent` is the memory that extents and caches take now. New extents must not look like a program that grows.
    fn next(&mut self, memory: Memory, lent: u64, stalled: f64, now: Instant) -> Step {
        let idle = memory.available + lent;
        while self.idle.front().is_some_and(|(at, _)| now - *at > GROWTH_TIME) {
            self.idle.pop_front();
        }
        let grown = self.idle.iter().map(|(_, before)| before.saturating_sub(idle)).max().unwrap_or(0);
        self.idle.push_back((now, idle));
        let in_use = if stalled > STALLED_MAX { memory.total / STALLED_PART } else { 0 };
        let (reserve, left) = (reserve(memory), memory.available.saturating_sub(GROWTH_TIMES * grown + in_use));
        let since_short = self.short_at.map_or(Duration::MAX, |at| now - at);
        if left < reserve {
            if std::mem::take(&mut self.has_returned) {
                self.calm = if since_short < 2 * CALM_LONGEST { CALM_LONGEST.min(2 * self.calm) } else { CALM_FIRST };
            }
            self.short_at = Some(now);
            Step::Spill
        } else if since_short >= self.calm && left >= reserve * 3 / 2 + PIECE_BYTES as u64 {
            self.has_returned = self.short_at.is_some();
            Step::Unspill
        } else {
            Step::Wait
        }
    }
}

fn reserve(memory: Memory) -> u64 {
    (memory.total / RESERVE_PART).clamp(RESERVE_MIN, RESERVE_MAX)
}

/// The time until the next reading.
fn pause(memory: Memory) -> Duration {
    let spare = memory.available.saturating_sub(reserve(memory));
    Duration::from_secs_f64(spare as f64 / TAKEN_BYTES_PER_S_MAX).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Tells whether an extent is quiet, from the bytes that were stored in it.
#[derive(Debug)]
struct Activity {
    counted: (Instant, u64),
    written_at: Instant,
    quiet_after: Duration,
}

impl Activity {
    fn new(now: Instant) -> Self {
        Self { counted: (now, 0), written_at: now, quiet_after: QUIET_FIRST }
    }

    fn is_quiet(&mut self, stored_bytes: u64, now: Instant) -> bool {
        if stored_bytes - self.counted.1 >= QUIET_BYTES_MAX {
            if now - self.written_at >= self.quiet_after {
                self.quiet_after = QUIET_LONGEST.min(2 * self.quiet_after);
            }
            (self.written_at, self.counted) = (now, (now, stored_bytes));
        } else if now - self.counted.0 >= Duration::from_secs(1) {
            self.counted = (now, stored_bytes);
        }
        now - self.written_at >= self.quiet_after
    }
}

/// An extent that still exists, during one look.
struct Seen {
    extent: Arc<Extent>,
    is_quiet: bool,
}

/// What has spilled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpillReport {
    /// The bytes that are on the disk now.
    pub spilled_bytes: u64,
    /// Why extents cannot go to the disk; `None` if they can, as far as is known.
    pub error: Option<DiskTrouble>,
}

/// The thread of one lender. It ends when this is dropped.
pub(crate) struct Spiller {
    shared: Arc<Shared>,
    /// Signalled by whatever lends new memory, because the thread sleeps long while there is nothing to give back.
    waker: Arc<SyncSender<()>>,
}

struct Shared {
    disk: Arc<DiskWatch>,
    caches: Arc<Caches>,
    /// In the order in which they were reserved. The newest spill first, and return last.
    extents: Mutex<Vec<(Weak<Extent>, Activity)>>,
    /// The extent of which a piece is to spill ahead of need.
    ahead: SyncSender<Weak<Extent>>,
    /// That extent, while its piece waits for the disk.
    careful: Arc<Mutex<Weak<Extent>>>,
    spilled_bytes: AtomicU64,
}

impl Spiller {
    /// Starts the threads, which spill to this disk.
    pub fn start(disk: Arc<DiskWatch>, caches: Arc<Caches>) -> io::Result<Self> {
        let ((ahead, quiet), careful) = (sync_channel(0), Arc::default());
        let (own_disk, own_careful) = (Arc::clone(&disk), Arc::clone(&careful));
        let thread = std::thread::Builder::new().name("weft-spill-early".to_owned());
        thread.spawn(move || spill_ahead(&quiet, &own_disk, &own_careful))?;
        let extents = Mutex::default();
        let shared = Arc::new(Shared { disk, caches, extents, ahead, careful, spilled_bytes: 0.into() });
        let (waker, woken) = sync_channel(1);
        let waker = Arc::new(waker);
        shared.caches.signal_first_use(&waker);
        let own = Arc::clone(&shared);
        std::thread::Builder::new().name("weft-spill".to_owned()).spawn(move || own.run(&woken))?;
        Ok(Self { shared, waker })
    }

    /// Lets an extent spill from now on.
    pub fn add(&self, extent: &Arc<Extent>) {
        self.shared.extents.lock_unpoisoned().push((Arc::downgrade(extent), Activity::new(Instant::now())));
        // If the channel is full, the thread wakes up anyway.
        let _ = self.waker.try_send(());
    }

    pub fn report(&self) -> SpillReport {
        let error = self.shared.disk.trouble();
        SpillReport { spilled_bytes: self.shared.spilled_bytes.load(Ordering::Relaxed), error }
    }
}

impl Shared {
    fn run(&self, woken: &Receiver<()>) {
        realtime::enter();
        let mut forecast = Forecast::new();
        while woken.recv_timeout(self.look(&mut forecast)) != Err(RecvTimeoutError::Disconnected) {}
    }

    /// Reads the memory, and moves a piece if that is due. Returns the time until the next look.
    fn look(&self, forecast: &mut Forecast) -> Duration {
        let (root, now) = (Path::new("/"), Instant::now());
        let seen = self.living(now);
        self.spilled_bytes.store(seen.iter().map(|one| one.extent.spilled_bytes()).sum(), Ordering::Relaxed);
        let all = || seen.iter().map(|one| &*one.extent);
        // Moving another piece of it would wait for the disk too.
        let is_free = |extent: &Extent| !std::ptr::eq(self.careful.lock_unpoisoned().as_ptr(), extent);
        let cached = self.caches.backed_bytes() as u64;
        if seen.is_empty() && cached == 0 {
            return PAUSE_MAX;
        }
        let promised = promised_bytes();
        // A process without a free descriptor cannot read them.
        let Some((memory, lent)) = memory(root).zip(own_shared_bytes()) else { return PAUSE_MAX };
        // Promised memory counts as if it were backed. It is cheap to spill, because there is nothing to copy.
        let promised = promised.min(memory.available);
        let (memory, lent) = (Memory { available: memory.available - promised, ..memory }, lent + promised);
        // Whether so much lent memory could not leave as fast as a program takes what is available.
        let is_exposed = |lent: u64| lent > memory.available / GROWTH_TIMES && lent > free_swap_bytes(root, memory);
        let step = forecast.next(memory, lent + cached, stalled(root), now);
        if step == Step::Spill
            && (self.caches.give_back(PIECE_BYTES) || self.spill(all().filter(|extent| is_free(extent))))
        {
            return Duration::ZERO;
        }
        if step == Step::Unspill {
            // With twice as much, so that a quiet extent does not go back and forth.
            let returns = |one: &&Seen| !one.is_quiet || !is_exposed(2 * (lent + PIECE_BYTES as u64));
            let mut returning =
                seen.iter().filter(|one| one.extent.spilled_bytes() > 0 && is_free(&one.extent)).filter(returns);
            if returning.any(|one| realtime::outside(|| one.extent.unspill()).is_ok_and(|moved| moved > 0)) {
                return Duration::ZERO;
            }
        }
        // Programs of this machine that have mapped an extent would have to read it over TCP.
        let quiet = seen.iter().filter(|one| one.is_quiet).map(|one| &one.extent);
        let mut movable = quiet.filter(|extent| extent.lent_memory().is_some_and(LentMemory::can_spill_unnoticed));
        if step != Step::Spill
            && is_exposed(lent)
            && self.disk.trouble().is_none()
            && let Some(extent) = movable.next_back()
        {
            // If the other thread is busy, the next look tries again.
            let _ = self.ahead.try_send(Arc::downgrade(extent));
            return PAUSE_AHEAD.min(pause(memory));
        }
        let is_all_spilled = all().all(|extent| extent.spilled_bytes() == extent.size_bytes());
        if is_all_spilled && cached == 0 { PAUSE_MAX } else { pause(memory) }
    }

    fn living(&self, now: Instant) -> Vec<Seen> {
        let mut seen = Vec::new();
        self.extents.lock_unpoisoned().retain_mut(|(extent, activity)| {
            let Some(extent) = extent.upgrade() else { return false };
            let is_quiet = activity.is_quiet(extent.stored_bytes.load(Ordering::Relaxed), now);
            seen.push(Seen { extent, is_quiet });
            true
        });
        seen
    }

    /// Spills a piece's worth, which may be several small extents. Returns whether anything moved.
    fn spill<'a>(&self, extents: impl DoubleEndedIterator<Item = &'a Extent>) -> bool {
        if self.disk.trouble().is_some_and(|trouble| trouble.kind == "failed") {
            return false;
        }
        let mut moved = 0;
        for extent in extents.rev().filter(|extent| extent.spilled_bytes() < extent.size_bytes()) {
            let Ok(bytes) = extent.spill(self.disk.folder(), Haste::Urgent).inspect_err(|error| self.disk.note(error))
            else {
                break;
            };
            moved += bytes;
            if moved >= PIECE_BYTES {
                break;
            }
        }
        moved > 0
    }
}

/// Spills one piece of each extent that it is given, and waits for the disk each time.
fn spill_ahead(quiet: &Receiver<Weak<Extent>>, disk: &DiskWatch, careful: &Mutex<Weak<Extent>>) {
    for extent in quiet.iter().filter_map(|extent| extent.upgrade()) {
        *careful.lock_unpoisoned() = Arc::downgrade(&extent);
        if let Err(error) = extent.spill(disk.folder(), Haste::Careful) {
            disk.note(&error);
            // While its file has an error, any store would make the extent count as lost.
            while extent.unspill().is_ok_and(|moved| moved > 0) {}
        }
        *careful.lock_unpoisoned() = Weak::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A machine of 8 GiB, whose reserve is 256 MiB.
    struct Machine(Forecast, Instant);

    impl Machine {
        fn new() -> Self {
            Self(Forecast::new(), Instant::now())
        }

        fn after(&mut self, ms: u64, available_mib: u64, lent_mib: u64) -> Step {
            self.1 += Duration::from_millis(ms);
            self.0.next(Memory { total: 8192 * MIB, available: available_mib * MIB }, lent_mib * MIB, 0.0, self.1)
        }
    }

    #[test]
    fn fast_program_makes_extents_spill_early() {
        let mut machine = Machine::new();
        machine.after(0, 4000, 2000);
        assert_ne!(machine.after(100, 3500, 2000), Step::Spill, "a program that takes an eighth finds enough");
        assert_eq!(machine.after(100, 3000, 2000), Step::Spill);
        assert_eq!(machine.after(1100, 3000, 2000), Step::Wait, "it has stopped growing");
    }

    #[test]
    fn slow_program_makes_extents_spill_at_the_reserve() {
        let mut machine = Machine::new();
        assert!((300..4000).rev().all(|available| machine.after(200, available, 2000) != Step::Spill));
        assert_eq!(machine.after(2000, 250, 2000), Step::Spill);
    }

    #[test]
    fn programs_that_wait_for_memory_make_extents_spill() {
        let memory = Memory { total: 8192 * MIB, available: 1000 * MIB };
        assert_eq!(Forecast::new().next(memory, 0, 0.5, Instant::now()), Step::Spill);
        assert_ne!(Forecast::new().next(memory, 0, 0.05, Instant::now()), Step::Spill);
    }

    #[test]
    fn extent_is_quiet_later_each_time_that_it_is_written_to() {
        let (mut now, mut stored) = (Instant::now(), 0);
        let mut activity = Activity::new(now);
        let waited_s = [(); 3].map(|()| {
            stored += MIB;
            assert!(!activity.is_quiet(stored, now));
            (1..).find(|_| {
                (now, stored) = (now + Duration::from_secs(1), stored + 8192);
                activity.is_quiet(stored, now)
            })
        });
        assert_eq!(waited_s, [30, 60, 120].map(Some));
    }

    #[test]
    fn new_extents_are_not_growth() {
        let mut machine = Machine::new();
        machine.after(0, 6000, 0);
        assert_ne!(machine.after(500, 600, 5400), Step::Spill);
    }

    #[test]
    fn extents_return_later_each_time() {
        let mut machine = Machine::new();
        let waited_s = [(); 4].map(|()| {
            assert_eq!(machine.after(1000, 100, 0), Step::Spill);
            (1..).find(|_| machine.after(1000, 4000, 0) == Step::Unspill)
        });
        assert_eq!(waited_s, [10, 20, 40, 80].map(Some));
    }
}
