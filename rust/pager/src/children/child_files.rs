//! The file descriptors that serving forked children takes.
//!
//! The pager's threads have their own table of open files, but the process's limit. If it is reached, the kernel cannot hand
//! over another child's userfaultfd, and installs no page until it can.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What the pager needs for itself.
const OWN_FILES: u64 = 24;
/// A child needs four, and one for each lender that it reads from.
const CHILD_FILES_MIN: u64 = 6;
const CHILD_FILES_WANTED: u64 = 32;

/// Raises the soft limit as far as so many children may need it. Returns why it is too low, if it is.
pub(super) fn make_room_for(children: usize) -> Result<(), String> {
    let Rlimit { current: Some(soft), maximum } = getrlimit(Resource::Nofile) else { return Ok(()) };
    let [needed, wanted] = [CHILD_FILES_MIN, CHILD_FILES_WANTED].map(|each| OWN_FILES + each * children as u64);
    let raised = wanted.next_power_of_two().min(maximum.unwrap_or(u64::MAX));
    let is_raised = soft < wanted && setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok();
    match if is_raised { raised } else { soft } {
        limit if limit >= needed => Ok(()),
        limit => Err(format!(
            "paging {children} forked children needs {needed} open files, and the limit is {limit} (RLIMIT_NOFILE); raise \
             `ulimit -Hn`, or start fewer"
        )),
    }
}
