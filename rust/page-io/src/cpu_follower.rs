//! Moves a fault thread to the CPU of the thread whose faults it serves, for as long as they come from that thread.
//!
//! The two threads take turns: the fault thread installs pages, the touching thread runs through them and faults again.
//! On two CPUs, each turn wakes the other CPU, and the pages just copied are read out of its cache; on one CPU, a turn
//! is a context switch. Measured with 64-page batches on two CPUs: 0.85 million pages a second on the same CPU, 0.58
//! million on different ones. Left alone, the scheduler picked one placement at random and kept it. Measured with
//! single pages on two busy CPUs: 19 µs on the same CPU, 49 µs where the scheduler puts them.
//!
//! * What if the touching thread moves? Its CPU is read again every [`RECHECK_FAULTS`].
//! * What if several threads fault? The fault thread then stays where the scheduler puts it.
//! * What if there are no more faults? The loop frees its thread when it next wakes up.

use weft_sys::cpu::{Cpus, last_cpu_of, pin_to};

/// Consecutive faults of one thread after which moving beside it pays.
const FOLLOW_FAULTS: u32 = 8;
/// Faults after which the toucher's CPU is read again, so that reading /proc costs little beside them.
const RECHECK_FAULTS: u32 = 64;

/// Where one fault thread runs, and for which toucher.
#[derive(Debug)]
pub struct CpuFollower {
    /// The CPUs it may use; `None` if there is only one or the kernel does not say.
    free: Option<Cpus>,
    /// The thread whose faults are served; 0 if there is none.
    toucher: u32,
    /// Its faults so far.
    faults: u32,
    /// The CPU it was moved to.
    beside: Option<usize>,
}

impl CpuFollower {
    /// For a thread that may run on `free`.
    pub fn new(free: Option<Cpus>) -> Self {
        Self { free: free.filter(|cpus| cpus.count() > 1), toucher: 0, faults: 0, beside: None }
    }

    /// Whether it shares the toucher's CPU. The toucher cannot fault while this thread polls, so polling is useless.
    pub fn shares_cpu(&self) -> bool {
        self.beside.is_some()
    }

    /// Records that a fault of `thread` (0 if unknown) is served.
    pub fn served(&mut self, thread: u32) {
        let Some(free) = &self.free else { return };
        if thread == 0 || thread != self.toucher {
            self.end();
            self.toucher = thread;
            return;
        }
        self.faults = self.faults.wrapping_add(1);
        if self.faults == FOLLOW_FAULTS || self.faults.is_multiple_of(RECHECK_FAULTS) {
            let runs_on = last_cpu_of(thread).filter(|&cpu| free.has(cpu));
            if runs_on.is_some() && runs_on != self.beside {
                self.beside = runs_on.filter(|&cpu| pin_to(cpu).is_ok());
            }
        }
    }

    /// The thread's faults have ended, or may have.
    pub fn end(&mut self) {
        self.toucher = 0;
        self.faults = 0;
        if let (Some(_), Some(free)) = (self.beside.take(), &self.free) {
            // Fails only if the thread's original CPUs are gone; then it may stay where it is.
            let _ = free.confine();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates this many faults of the calling thread.
    fn fault(cpu_follower: &mut CpuFollower, faults: u32) {
        for _ in 0..faults {
            cpu_follower.served(rustix::thread::gettid().as_raw_pid() as u32);
        }
    }

    #[test]
    fn thread_follows_faults_until_they_end() {
        let Some(free) = Cpus::allowed().ok().filter(|cpus| cpus.count() > 1) else { return };
        let mut cpu_follower = CpuFollower::new(Some(free));
        fault(&mut cpu_follower, FOLLOW_FAULTS);
        assert!(!cpu_follower.shares_cpu());
        fault(&mut cpu_follower, 1);
        assert!(cpu_follower.shares_cpu());
        assert_eq!(Cpus::allowed().expect("affinity").count(), 1);
        cpu_follower.end();
        assert!(!cpu_follower.shares_cpu());
        assert_eq!(Cpus::allowed().expect("affinity"), free);
    }

    #[test]
    fn fault_of_another_thread_ends_following() {
        let Some(free) = Cpus::allowed().ok().filter(|cpus| cpus.count() > 1) else { return };
        let mut cpu_follower = CpuFollower::new(Some(free));
        fault(&mut cpu_follower, 2 * FOLLOW_FAULTS);
        cpu_follower.served(u32::MAX);
        assert!(!cpu_follower.shares_cpu());
        for _ in 0..2 * FOLLOW_FAULTS {
            cpu_follower.served(0);
        }
        assert!(!cpu_follower.shares_cpu());
        assert_eq!(Cpus::allowed().expect("affinity"), free);
    }

    #[test]
    fn thread_with_one_cpu_stays() {
        let mut cpu_follower = CpuFollower::new(None);
        fault(&mut cpu_follower, 2 * FOLLOW_FAULTS);
        assert!(!cpu_follower.shares_cpu());
    }
}
