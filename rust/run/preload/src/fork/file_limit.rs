//! Lets a program fork although it has as many open files as its soft limit allows.

use std::io;

use crate::job::thread_count;
use crate::runtime::obstacles::RaisedFileLimit;
use crate::runtime::threads::BlockedSignals;

/// Calls `open`, and again with a raised limit if there was no free descriptor.
///
/// The limit stays if the program has other threads. One could get a descriptor beyond it, and overflow an `fd_set`.
pub fn beyond_file_limit<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    open().or_else(|error| {
        if error.raw_os_error() != Some(libc::EMFILE) || !thread_count::is_one() {
            return Err(error);
        }
        let (_signals, _limit) = (BlockedSignals::new(), RaisedFileLimit::to_maximum());
        open()
    })
}
