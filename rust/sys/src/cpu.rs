//! The CPUs on which the calling thread may run, and pinning it to one.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The number of CPUs on which the calling thread may run; one if the kernel does not say.
pub fn allowed_count() -> usize {
    sched_getaffinity(None).map_or(1, |set| set.count() as usize)
}

/// A set of CPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cpus(CpuSet);

impl Cpus {
    /// The CPUs on which the calling thread may run now.
    ///
    /// # Errors
    /// The machine has more CPUs than the set has space for (1024).
    pub fn allowed() -> io::Result<Self> {
        Ok(Self(sched_getaffinity(None)?))
    }

    /// The number of CPUs in the set.
    pub fn count(&self) -> usize {
        self.0.count() as usize
    }

    /// Whether `cpu` is in the set.
    pub fn has(&self, cpu: usize) -> bool {
        cpu < CpuSet::MAX_CPU && self.0.is_set(cpu)
    }

    /// Restricts the calling thread to these CPUs.
    ///
    /// # Errors
    /// None of them exists, or the administrator forbids it.
    pub fn confine(&self) -> io::Result<()> {
        Ok(sched_setaffinity(None, &self.0)?)
    }
}

/// Restricts the calling thread to `cpu`.
///
/// # Errors
/// As [`Cpus::confine`].
pub fn pin_to(cpu: usize) -> io::Result<()> {
    if cpu >= CpuSet::MAX_CPU {
        return Err(io::Error::from(io::ErrorKind::InvalidInput));
    }
    let mut one = CpuSet::new();
    one.set(cpu);
    Ok(sched_setaffinity(None, &one)?)
}

/// The CPU on which thread `tid` of any process runs, or last ran; `None` if it is gone.
pub fn last_cpu_of(tid: u32) -> Option<usize> {
    let stat = std::fs::read_to_string(format!("/proc/{tid}/stat")).ok()?;
    // The name is in parentheses and may contain anything. The processor is field 39, and the name is followed by field
    // 3.
    stat.get(stat.rfind(')')? + 1..)?.split_ascii_whitespace().nth(39 - 3)?.parse().ok()
}

/// How long the calling thread has waited for a CPU so far, because other threads had them all. `None` if the kernel does
/// not say.
pub fn time_without_cpu() -> Option<Duration> {
    // The time on a CPU, the time without one, and the number of turns, in nanoseconds.
    let mut text = [0; 96];
    let read = File::open("/proc/thread-self/schedstat").and_then(|mut file| file.read(&mut text)).ok()?;
    let waited = std::str::from_utf8(&text[..read]).ok()?.split_ascii_whitespace().nth(1)?;
    waited.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_can_be_pinned_and_released() {
        let allowed = Cpus::allowed().expect("affinity");
        let cpu = (0..CpuSet::MAX_CPU).rfind(|&cpu| allowed.has(cpu)).expect("some CPU");
        pin_to(cpu).expect("pin");
        let pinned = Cpus::allowed().expect("affinity");
        assert!(pinned.count() == 1 && pinned.has(cpu));
        assert_eq!(last_cpu_of(rustix::thread::gettid().as_raw_pid() as u32), Some(cpu));
        allowed.confine().expect("unpin");
        assert_eq!(Cpus::allowed().expect("affinity"), allowed);
    }
}
