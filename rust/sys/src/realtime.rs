//! Lets a thread run before all ordinary threads of the machine.
//!
//! A nice value would not do: it counts only within the thread's cgroup or session. See sched(7).

use rustix::process::{Resource, getrlimit};

/// Puts the calling thread in the lowest real-time priority. Returns `false` if it may not have one.
///
/// That takes `CAP_SYS_NICE` or `RLIMIT_RTPRIO`. With an `RLIMIT_RTTIME`, which some desktops pass on to their programs,
/// the kernel would kill the process if the thread ran for long, so nothing changes then.
pub fn enter() -> bool {
    getrlimit(Resource::Rttime).current.is_none() && set_policy(libc::SCHED_FIFO, 1)
}

/// Runs `work` as an ordinary thread, and then restores the priority that [`enter`] gave, if any.
pub fn outside<T>(work: impl FnOnce() -> T) -> T {
    let was_inside = is_inside() && set_policy(libc::SCHED_OTHER, 0);
    let result = work();
    if was_inside {
        enter();
    }
    result
}

fn is_inside() -> bool {
    // SAFETY: the call takes no pointer. The wrappers of musl always fail, so both calls go to the kernel directly.
    let policy = unsafe { libc::syscall(libc::SYS_sched_getscheduler, 0) };
    policy == libc::c_long::from(libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK)
}

fn set_policy(policy: libc::c_int, priority: libc::c_int) -> bool {
    // Threads that this one starts are ordinary ones.
    let policy = policy | libc::SCHED_RESET_ON_FORK;
    // SAFETY: the kernel reads a `struct sched_param`, whose only field is the priority.
    unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) == 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_is_dropped_for_a_task_and_is_not_inherited() {
        let thread = std::thread::spawn(|| {
            let is_allowed = enter();
            assert_eq!(is_inside(), is_allowed);
            assert!(!outside(is_inside));
            assert_eq!(is_inside(), is_allowed);
            assert!(!std::thread::spawn(is_inside).join().expect("it does not panic"));
        });
        thread.join().expect("the assertions hold");
    }
}
