//! Adaptive spinning before sleeping.
//!
//! Waking an idle CPU costs tens of microseconds; a whole fetch takes seven when both ends spin. Spinning pays only if
//! answers arrive within the budget, and only if the other end has a CPU of its own. So a waiting thread keeps a short
//! history: it spins while most recent waits ended within twice the budget. The wait of a sleeping thread includes a
//! wake-up, on both ends if both sleep, and may take longer.
//!
//! Under load the scheduler may put both ends on one CPU. Spinning then only keeps the other end from answering, while
//! a sleep ends sooner than any wake-up of an idle CPU. So after two useless spins in a row a thread sleeps at once, as
//! long as such sleeps stay short, and tries spinning again now and then. If the caller knows that the other end is on
//! another CPU, it reports that, and late answers no longer count as useless spins. A thread that may use only one CPU
//! first assumes that its peer is on the same one. It must be able to learn otherwise, because the peer of a pinned
//! program is mostly on another CPU.
//!
//! In the middle of a transfer the next bytes are certainly on their way, and a thread that sleeps between them is
//! woken hundreds of times. On a busy host a wake-up takes longer than the arrival of the bytes, and makes the other
//! end wait and sleep in turn: 64 MiB arrived at a third of the rate. There a thread may spin longer, whatever its
//! history.
//!
//! If other threads of this machine want its CPU, spinning costs a thread and the other end their share of the CPUs: a
//! thread that sleeps gets a CPU as soon as it is woken, and one that has spun waits for its turn. So a thread that waits
//! much for a CPU does not spin, and tries again after a while.
//!
//! A server spins only while most of its spins succeed. Its next request may go to another server, and if that one runs on the
//! same machine, it finds this CPU busy and is woken on the client's.

use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use crate::clock;

/// How often the set of allowed CPUs is read again: a process can be pinned at any time.
const AFFINITY_AGE_MAX: Duration = Duration::from_millis(250);
/// The highest credit; spinning needs half of it.
const CREDIT_MAX: u32 = 16;
/// How many times the budget a wait with sleep may take and still count as short.
const SLEPT_TIMES: u32 = 6;
/// How many times the budget a wait in the middle of a transfer may spin.
const FLOW_TIMES: u32 = 5;
/// Useless spins in a row before the thread tries sleeping. A single one may be a late answer.
const USELESS_SPINS_MAX: u32 = 2;
/// Waits that sleep at once before a spin is tried again.
const SLEEPS_MAX: u32 = 64;
/// How many of these waits pass between two checks of the other end's CPU, which cost a system call each.
const SLEEPS_PER_CPU_CHECK: u32 = 4;
/// How often a thread asks how long it has waited for a CPU: long enough for several turns of others, which take 4 ms.
const CROWDING_AGE: Duration = Duration::from_millis(20);
/// The part of that time that shows that other threads want its CPU.
const CROWDED_PART: u32 = 8;
/// How long the thread then does not spin.
const CROWDED_TIME: Duration = Duration::from_millis(100);

/// The longest sleep before the deadline is checked again.
pub const SLEEP_SLICE: Duration = Duration::from_millis(50);

/// How one step of a wait may spend its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Return at once.
    Look,
    /// Sleep for at most this long. The step takes only what ended the sleep, because its whole time counts as waiting.
    Sleep(Duration),
}

/// The history of one waiting thread.
#[derive(Debug)]
pub struct Spin {
    budget: Duration,
    credit: u32,
    granted: Duration,
    mid_transfer: bool,
    useless_spins: u32,
    sleeps_left: u32,
    one_cpu: bool,
    affinity_read_at: Option<Instant>,
    crowding: Crowding,
    /// Whether the thread shares its CPU with the thread that waits for it, so that the two take turns.
    takes_turns: bool,
    /// Whether the caller checks the other end's CPU when asked to.
    checks_cpu: bool,
    /// Of a server, for which it replaces the credit.
    hit_rate: Option<HitRate>,
}

/// Whether at least two thirds of recent spins ended with an event. If not, one short wait in 32 tries again.
#[derive(Clone, Copy, Debug)]
struct HitRate(u32);

impl HitRate {
    const HIT: u32 = 16;
    const MISS: u32 = 2 * Self::HIT;
    /// It survives four misses in a row.
    const FULL: Self = Self(5 * Self::MISS);

    fn is_enough(self) -> bool {
        self.0 >= Self::MISS
    }

    fn record(&mut self, granted: Duration, waited: Duration, is_short: bool) {
        self.0 = match (granted.is_zero(), waited <= granted) {
            (true, _) if is_short => self.0 + 1,
            (true, _) => self.0.saturating_sub(2),
            (false, true) => self.0 + Self::HIT,
            (false, false) => self.0.saturating_sub(Self::MISS),
        }
        .min(Self::FULL.0);
    }
}

/// Whether other threads want the CPU of a waiting thread.
#[derive(Debug, Default)]
struct Crowding {
    /// How long the thread had waited for a CPU.
    without_cpu: Duration,
    /// When that was read, and for which thread: callers take turns.
    read: Option<(Instant, ThreadId)>,
    until: Option<Instant>,
}

impl Crowding {
    /// Whether the calling thread has lately waited much for a CPU.
    fn is_there(&mut self, now: Instant) -> bool {
        if self.until.is_some_and(|until| now < until) {
            return true;
        }
        let since = self.read.map_or(Duration::MAX, |(at, _)| now.duration_since(at));
        if since < CROWDING_AGE {
            return false;
        }
        let read = self.read.replace((now, thread::current().id()));
        let without_cpu = crate::cpu::time_without_cpu().unwrap_or(self.without_cpu);
        let before = std::mem::replace(&mut self.without_cpu, without_cpu);
        // A sum over a long time says nothing about now.
        let is_recent = since < 10 * CROWDING_AGE && read.map(|(_, thread)| thread) == Some(thread::current().id());
        let is_crowded = is_recent && without_cpu.saturating_sub(before) * CROWDED_PART > since;
        self.until = is_crowded.then(|| now + CROWDED_TIME);
        is_crowded
    }
}

impl Spin {
    /// Spins for at most `budget` in each wait; zero never spins.
    pub fn new(budget: Duration) -> Self {
        Self {
            budget,
            credit: CREDIT_MAX,
            granted: Duration::ZERO,
            mid_transfer: false,
            useless_spins: 0,
            sleeps_left: 0,
            one_cpu: false,
            affinity_read_at: None,
            crowding: Crowding::default(),
            takes_turns: false,
            checks_cpu: false,
            hit_rate: None,
        }
    }

    /// For a fault thread, which shares its CPU with the thread whose faults it serves. While that runs, this one waits for
    /// the CPU, and does not spin. So only in the middle of transfers does it matter how long it has waited.
    pub fn that_takes_turns(self) -> Self {
        Self { takes_turns: true, ..self }
    }

    /// For a caller that acts on [`should_check_cpu`](Self::should_check_cpu). The length of a sleep is then no sign of where
    /// the other end runs: an encrypted exchange on one CPU takes as long as waking another.
    pub fn that_checks_cpu(self) -> Self {
        Self { checks_cpu: true, ..self }
    }

    /// For a thread that waits for requests. A request that narrowly misses a spin is no reason to spin again.
    pub fn that_serves(self) -> Self {
        Self { hit_rate: Some(HitRate::FULL), ..self }
    }

    /// Sets whether the next wait is in the middle of a transfer.
    pub fn mid_transfer(&mut self, mid_transfer: bool) -> &mut Self {
        self.mid_transfer = mid_transfer;
        self
    }

    /// Repeats `step` until it reports that something moved: first without waiting, then spinning for the allowance,
    /// then sleeping in slices. Returns whether anything moved before `deadline`.
    ///
    /// # Errors
    /// Those of `step`.
    pub fn wait<E>(&mut self, deadline: Instant, mut step: impl FnMut(Step) -> Result<bool, E>) -> Result<bool, E> {
        if step(Step::Look)? {
            return Ok(true);
        }
        let started = clock::now();
        let allowance = self.allowance(started);
        self.wait_since(started, allowance, deadline, step)
    }

    /// As [`Self::wait`], for an answer to a request that was just sent. If the thread may not spin, it sleeps without
    /// looking first, which would only cost a system call.
    ///
    /// # Errors
    /// Those of `step`.
    pub fn wait_for_answer<E>(
        &mut self,
        deadline: Instant,
        mut step: impl FnMut(Step) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let started = clock::now();
        let allowance = self.allowance(started);
        if !allowance.is_zero() && step(Step::Look)? {
            return Ok(true);
        }
        self.wait_since(started, allowance, deadline, step)
    }

    fn wait_since<E>(
        &mut self,
        started: Instant,
        allowance: Duration,
        deadline: Instant,
        mut step: impl FnMut(Step) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let mut now = started;
        loop {
            let spins = now.duration_since(started) < allowance;
            if spins {
                self.yield_cpu(now.duration_since(started));
            }
            let slice = SLEEP_SLICE.min(deadline.saturating_duration_since(now));
            let moved = if spins { step(Step::Look) } else { clock::asleep(SLEEP_SLICE, || step(Step::Sleep(slice))) };
            if moved? {
                // What a non-blocking step returned had arrived before it began, however long the step took.
                self.waited(if spins { now.duration_since(started) } else { clock::since(started) });
                return Ok(true);
            }
            now = clock::now();
            if now >= deadline {
                return Ok(false);
            }
        }
    }

    /// Yields the CPU after a spin longer than the budget: the other end may need it.
    pub fn yield_cpu(&self, waited: Duration) {
        if waited > self.budget {
            thread::yield_now();
        }
    }

    /// How long the wait that starts at `now` may spin.
    pub fn allowance(&mut self, now: Instant) -> Duration {
        if self.affinity_read_at.is_none_or(|read_at| now.duration_since(read_at) > AFFINITY_AGE_MAX) {
            self.one_cpu = crate::cpu::allowed_count() < 2;
            self.affinity_read_at = Some(now);
        }
        let may_be_crowded = self.mid_transfer || !self.takes_turns;
        self.granted = if self.one_cpu || self.sleeps_left > 0 || may_be_crowded && self.crowding.is_there(now) {
            Duration::ZERO
        } else if self.mid_transfer {
            self.budget * FLOW_TIMES
        } else if !self.hit_rate.map_or(self.credit * 2 >= CREDIT_MAX, HitRate::is_enough) {
            Duration::ZERO
        } else {
            self.budget
        };
        self.granted
    }

    /// Records a wait that took `waited`, including its spin.
    pub fn waited(&mut self, waited: Duration) {
        if self.granted.is_zero() {
            self.slept(waited);
        } else if waited > self.granted {
            self.useless_spins = (self.useless_spins + 1).min(USELESS_SPINS_MAX);
            self.sleeps_left = if self.useless_spins == USELESS_SPINS_MAX { SLEEPS_MAX } else { 0 };
        } else {
            self.useless_spins = 0;
        }
        if self.mid_transfer {
            // This does not tell how soon the next answer will begin.
            return;
        }
        let short = self.budget * if self.granted.is_zero() { SLEPT_TIMES } else { 2 };
        if let Some(hit_rate) = &mut self.hit_rate {
            hit_rate.record(self.granted, waited, waited <= short);
        } else if waited <= short {
            self.credit = (self.credit + 1).min(CREDIT_MAX);
        } else {
            self.credit = self.credit.saturating_sub(2);
        }
    }

    /// Whether the last wait suggests that both ends share a CPU. A caller that can check this should do so.
    pub fn should_check_cpu(&self) -> bool {
        if self.one_cpu {
            // Just after the first sleep of a series.
            self.sleeps_left == SLEEPS_MAX
        } else {
            self.useless_spins > 0 && self.sleeps_left.is_multiple_of(SLEEPS_PER_CPU_CHECK)
        }
    }

    /// Reports that the other end is on another CPU: its answers are late, and no spin was useless. If this thread may
    /// use only one CPU, this holds until the allowed CPUs are read again.
    pub fn peer_has_other_cpu(&mut self) {
        self.one_cpu = false;
        self.useless_spins = 0;
        self.sleeps_left = 0;
    }

    /// Counts a sleep without a spin. If it took as long as a wake-up, the other end has its own CPU, and spinning
    /// pays.
    fn slept(&mut self, waited: Duration) {
        if self.one_cpu {
            // How long it took does not matter: the other end's CPU is checked after the first of these sleeps.
            self.sleeps_left = self.sleeps_left.checked_sub(1).unwrap_or(SLEEPS_MAX);
        } else if !self.checks_cpu && waited * 2 > self.budget {
            self.sleeps_left = 0;
            self.useless_spins = 0;
        } else {
            self.sleeps_left = self.sleeps_left.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const BUDGET: Duration = Duration::from_micros(50);

    /// A new history that takes no notice of what else runs on this machine.
    fn undisturbed() -> Spin {
        let later = clock::now() + Duration::from_secs(3600);
        let crowding = Crowding { read: Some((later, thread::current().id())), ..Crowding::default() };
        Spin { crowding, ..Spin::new(BUDGET) }
    }

    #[test]
    fn long_waits_stop_spinning_and_short_ones_resume_it() {
        let mut spin = undisturbed();
        for _ in 0..CREDIT_MAX {
            spin.waited(Duration::from_millis(5));
        }
        assert_eq!(spin.allowance(clock::now()), Duration::ZERO);
        for _ in 0..CREDIT_MAX {
            spin.waited(Duration::from_micros(60));
        }
        if crate::cpu::allowed_count() >= 2 {
            assert_eq!(spin.allowance(clock::now()), BUDGET);
        }
    }

    #[test]
    fn thread_that_waits_for_a_cpu_does_not_spin() {
        let allowed = crate::cpu::Cpus::allowed().expect("this thread's CPUs");
        let cpu = (0..1024).find(|cpu| allowed.has(*cpu)).expect("this thread has a CPU");
        let is_found = AtomicBool::new(false);
        thread::scope(|scope| {
            // Two threads want one CPU.
            scope.spawn(|| {
                crate::cpu::pin_to(cpu).expect("it is allowed");
                while !is_found.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
            scope.spawn(|| {
                crate::cpu::pin_to(cpu).expect("it is allowed");
                let (mut spin, deadline) = (Spin::new(BUDGET), clock::now() + Duration::from_secs(30));
                let mut found = false;
                while !found && clock::now() < deadline {
                    found = spin.crowding.is_there(clock::now());
                }
                is_found.store(true, Ordering::Relaxed);
                assert!(found, "the other thread was not noticed");
                assert_eq!(spin.mid_transfer(true).allowance(clock::now()), Duration::ZERO);
            });
        });
    }

    #[test]
    fn useless_spins_switch_to_sleeping() {
        let mut spin = undisturbed();
        let may_spin = spin.allowance(clock::now());
        for _ in 0..USELESS_SPINS_MAX {
            assert_eq!(spin.allowance(clock::now()), may_spin);
            spin.waited(BUDGET + Duration::from_micros(9));
        }
        for _ in 0..SLEEPS_MAX {
            assert_eq!(spin.allowance(clock::now()), Duration::ZERO);
            spin.waited(Duration::from_micros(8));
        }
        assert_eq!(spin.allowance(clock::now()), may_spin);
        spin.waited(BUDGET + Duration::from_micros(9));
        assert_eq!(spin.allowance(clock::now()), Duration::ZERO);
        spin.waited(Duration::from_micros(45));
        assert_eq!(spin.allowance(clock::now()), may_spin);
    }

    #[test]
    fn spinning_continues_if_peer_has_other_cpu() {
        let mut spin = undisturbed();
        let may_spin = spin.allowance(clock::now());
        for _ in 0..USELESS_SPINS_MAX {
            spin.waited(BUDGET + Duration::from_micros(9));
            assert!(spin.should_check_cpu() || may_spin.is_zero());
        }
        spin.peer_has_other_cpu();
        assert!(!spin.should_check_cpu());
        assert_eq!(spin.allowance(clock::now()), may_spin);
    }

    #[test]
    fn long_sleeps_do_not_resume_spinning_if_the_caller_checks_the_cpu() {
        let mut spin = undisturbed().that_checks_cpu();
        let may_spin = spin.allowance(clock::now());
        for _ in 0..USELESS_SPINS_MAX + SLEEPS_PER_CPU_CHECK {
            spin.waited(BUDGET + Duration::from_micros(9));
            spin.allowance(clock::now());
        }
        assert_eq!(spin.allowance(clock::now()), Duration::ZERO);
        assert!(spin.should_check_cpu() || may_spin.is_zero());
        spin.peer_has_other_cpu();
        assert_eq!(spin.allowance(clock::now()), BUDGET);
    }

    #[test]
    fn single_cpu_sleeps_until_peer_is_elsewhere() {
        let now = clock::now();
        let mut spin = Spin { one_cpu: true, affinity_read_at: Some(now), ..undisturbed() };
        assert_eq!(spin.allowance(now), Duration::ZERO);
        for waited in [8, 80] {
            spin.waited(Duration::from_micros(waited));
            assert!(spin.should_check_cpu());
            for _ in 0..SLEEPS_MAX {
                spin.waited(Duration::from_micros(waited));
                assert!(!spin.should_check_cpu(), "both ends seem to be here: to ask each time would cost");
            }
        }
        spin.waited(Duration::from_micros(8));
        assert!(spin.should_check_cpu());
        spin.peer_has_other_cpu();
        assert_eq!(spin.allowance(now), BUDGET);
    }

    #[test]
    fn immediate_data_is_not_a_wait() {
        let mut spin = undisturbed();
        let may_spin = spin.allowance(clock::now());
        for _ in 0..CREDIT_MAX {
            let mut looks = 0;
            let moved = spin.wait::<()>(clock::now() + Duration::from_secs(5), |_| {
                looks += 1;
                if looks == 2 {
                    std::thread::sleep(BUDGET * 4);
                }
                Ok(looks == 2)
            });
            assert_eq!(moved, Ok(true));
        }
        // With one CPU every step is a sleep, and its time counts as waiting.
        assert_eq!(spin.allowance(clock::now()), may_spin);
        assert!(spin.credit == CREDIT_MAX || may_spin.is_zero());
    }

    #[test]
    fn mid_transfer_waits_keep_spinning() {
        let mut spin = undisturbed();
        let may_spin = !spin.allowance(clock::now()).is_zero();
        for _ in 0..CREDIT_MAX {
            spin.waited(Duration::from_millis(5));
            spin.peer_has_other_cpu();
        }
        assert_eq!(spin.allowance(clock::now()), Duration::ZERO);
        if may_spin {
            assert!(spin.mid_transfer(true).allowance(clock::now()) > BUDGET);
        }
        spin.waited(Duration::from_micros(1));
        assert_eq!(
            spin.mid_transfer(false).allowance(clock::now()),
            Duration::ZERO,
            "the next answer is as far as ever"
        );
    }

    #[test]
    fn single_late_answer_keeps_spinning() {
        let mut spin = undisturbed();
        let may_spin = spin.allowance(clock::now());
        for _ in 0..CREDIT_MAX {
            spin.waited(BUDGET + Duration::from_micros(9));
            assert_eq!(spin.allowance(clock::now()), may_spin);
            spin.waited(Duration::from_micros(7));
            assert_eq!(spin.allowance(clock::now()), may_spin);
        }
    }

    #[test]
    fn server_spins_only_while_most_spins_succeed() {
        let now = clock::now();
        let mut server = Spin { affinity_read_at: Some(now), ..undisturbed().that_serves() };
        // Of 1000 waits, how many spin if one request in `period` is late. It comes soon enough for a client's credit.
        let mut spins = |period: u32| {
            let spun = (1..=1000u32).filter(|wait| {
                let allowance = server.allowance(now);
                server.waited(if wait.is_multiple_of(period) { BUDGET * 3 / 2 } else { BUDGET / 2 });
                !allowance.is_zero()
            });
            spun.count()
        };
        let [mostly_early, half_late, early_again] = [4, 2, 4].map(&mut spins);
        assert!(
            mostly_early == 1000 && half_late < 150 && early_again > 900,
            "{mostly_early} {half_late} {early_again}"
        );
    }

    #[test]
    fn zero_budget_never_spins() {
        assert_eq!(Spin::new(Duration::ZERO).allowance(clock::now()), Duration::ZERO);
    }
}
