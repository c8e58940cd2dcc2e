//! Waits for the next event: by polling, by sleeping, or by taking turns with the faulting thread on its CPU.
//!
//! A random fault wakes the pager twice, for the fault and for the lender's reply. Waking an idle CPU takes 25 µs in a virtual
//! machine, which is longer than all of the pager's work. So while one thread takes small fault after small fault, the pager polls.
//!
//! * What if the lender is far away, or the program computes between its faults? Each of the two waits has its own history.
//! * What if no CPU is idle? Then polling would only delay the program, and the pager [follows](CpuFollower) the thread instead.
//! * What about scans, or several threads? They work in parallel with the pager, which sleeps.

use std::io;
use std::time::{Duration, Instant};

use weft_page_io::{CpuFollower, IoOptions, Reactor};
use weft_run_policy::Plan;
use weft_sys::cpu::{self, Cpus};
use weft_sys::spin::Spin;

use super::Pager;

/// Each wait includes the wake-up of another thread, which the usual budget does not.
const BUDGET_TIMES: u32 = 2;
/// Polling begins after so many small faults of one thread in a row.
const STREAK_MIN: u32 = 4;
/// Polling is judged this often. It pauses if the pager has waited for a CPU for more than a part of that time.
const TRIAL: Duration = Duration::from_millis(10);
const CROWDED_PART: u32 = 4;
/// Each pause is twice as long as the last, until a trial succeeds.
const PAUSE_MAX: Duration = Duration::from_millis(640);

pub struct Waiting {
    pub follower: CpuFollower,
    /// For the next fault, and for a reply. `None` if the job may use only one CPU, or a spare one cannot be recognized.
    spins: Option<[Spin; 2]>,
    spare_cpu: SpareCpu,
    /// The thread of the last fault, and how many small ones it has had in a row.
    streak: (u32, u32),
    /// Whether the streak may continue: no wait for a fault has outlasted its polling since.
    is_streak_alive: bool,
    polled_for_fault: bool,
}

/// Whether the pager can have a CPU to itself. Only polling shows that: a thread that sleeps also waits for idle CPUs to wake up.
#[derive(Default)]
struct SpareCpu {
    /// When the trial began, and how long the thread had waited for a CPU by then.
    trial: Option<(Instant, Duration)>,
    pause: Duration,
    paused_until: Option<Instant>,
}

impl SpareCpu {
    fn is_there(&mut self, now: Instant) -> bool {
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        if is_paused || self.trial.is_some_and(|(began, _)| now < began + TRIAL) {
            return !is_paused;
        }
        let waited = cpu::time_without_cpu().unwrap_or_default();
        if let Some((began, before)) = self.trial.replace((now, waited)) {
            let is_crowded = waited.saturating_sub(before) * CROWDED_PART > now - began;
            self.pause = if is_crowded { (2 * self.pause).clamp(TRIAL, PAUSE_MAX) } else { Duration::ZERO };
            self.paused_until = self.trial.take_if(|_| is_crowded).map(|_| now + self.pause);
        }
        self.trial.is_some()
    }
}

impl Waiting {
    pub fn new(options: &IoOptions) -> Self {
        let spin = || Spin::new(BUDGET_TIMES * options.spin).that_serves().that_takes_turns();
        // This count respects a cgroup's quota, which polling would take from the program.
        let has_cpus = std::thread::available_parallelism().is_ok_and(|count| count.get() > 1);
        Self {
            follower: CpuFollower::new(Cpus::allowed().ok()),
            spins: (has_cpus && cpu::time_without_cpu().is_some()).then(|| [spin(), spin()]),
            spare_cpu: SpareCpu::default(),
            streak: (0, 0),
            is_streak_alive: false,
            polled_for_fault: false,
        }
    }

    /// Whether one thread takes small fault after small fault.
    pub fn has_streak(&self) -> bool {
        self.streak.1 >= STREAK_MIN
    }

    /// Records that a thread's fault is served with this plan.
    pub fn served(&mut self, thread: u32, plan: &Plan) {
        let continues = plan.is_small() && self.streak.0 == thread;
        self.streak = (thread, if continues { self.streak.1.saturating_add(1) } else { 0 });
        self.is_streak_alive = self.has_streak();
        let has_polled = std::mem::take(&mut self.polled_for_fault);
        self.follower.served(if plan.is_small() && !has_polled { thread } else { 0 });
    }
}

impl Pager {
    pub(super) fn wait(&mut self) -> io::Result<()> {
        let Self { waiting, reactor, loads, storage, faults, .. } = self;
        let may_poll = waiting.is_streak_alive && waiting.spins.is_some() && waiting.spare_cpu.is_there(reactor.now());
        let Some([for_fault, for_reply]) = waiting.spins.as_mut().filter(|_| may_poll) else {
            return reactor.wait(None).map(drop);
        };
        let awaits_reply = !faults.is_empty();
        let spin = if awaits_reply { for_reply } else { for_fault };
        // The follower's pinning must not count as a lack of CPUs.
        spin.peer_has_other_cpu();
        let allowance = spin.allowance(reactor.now());
        let receive: &mut dyn FnMut(&mut Reactor) -> bool = &mut |reactor| loads.receive(reactor, storage);
        let waited = reactor.wait_or_receive(Some(spin), awaits_reply.then_some(receive))?;
        if !awaits_reply {
            (waiting.polled_for_fault, waiting.is_streak_alive) = (!allowance.is_zero(), waited <= allowance);
        }
        Ok(())
    }
}
