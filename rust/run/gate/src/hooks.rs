//! What the gate needs of the library that uses it.

use std::ffi::{c_int, c_long};
use std::fmt::Arguments;
use std::sync::OnceLock;

use crate::assembly::system_call;

/// The exit status of a process that the gate stops.
const STOPPED: u64 = 125;

pub(crate) static HOOKS: OnceLock<Hooks> = OnceLock::new();

/// These run in the gate's signal handler, in place of a system call. They may make system calls themselves.
#[derive(Clone, Copy)]
pub struct Hooks {
    /// Shows a message to the user.
    pub warn: fn(Arguments<'_>),
    /// Called when a system call of this name first fails with an error of the gate's.
    pub refused: fn(&str, c_int),
    /// How much the calls of all threads may pin together. It must not use thread-local data.
    pub pinnable_bytes: fn() -> u64,
    /// Whether a SIGBUS may be that of a lost page.
    pub has_lost_page: fn() -> bool,
    /// Whether all pages would fit into memory. If not, the unknown call fails, which this reports.
    pub can_end_paging: fn(Unknown) -> bool,
    /// No page is evicted any more. It must fetch them all and unregister the mappings, or end the process.
    pub end_paging: fn(Unknown),
    /// Must make a fork with its second argument, and return the result on both sides. With the first, it can end paging.
    pub fork: fn(&dyn Fn(), &dyn Fn() -> i64) -> i64,
    /// Must make an `mprotect` or `madvise` with its second argument, and return the result. The first tells whether that changes
    /// what a fork wipes.
    pub change_mappings: fn(bool, &dyn Fn() -> i64) -> i64,
    /// Whether a call that would be refused ends paging instead, where that makes it work.
    pub avoids_refusals: bool,
    /// For tests: called with the number of each call once its memory is pinned.
    pub before_call: Option<fn(c_long)>,
}

/// Something through which the kernel may reach memory that the gate does not know.
#[derive(Clone, Copy, Debug)]
pub enum Unknown {
    /// A system call by its number, and its name if the table has that.
    Call(c_long, Option<&'static str>),
    /// A command or an option of the named call, and the file that it is for.
    Command(&'static str, u64, Option<c_int>),
    /// A fork that the C library's `fork` has not announced.
    Fork,
    /// A write to this file, whose driver may find pointers in the data.
    Write(c_int),
}

pub(crate) fn get() -> &'static Hooks {
    HOOKS.get().expect("set before the gate is armed")
}

/// Ends the process, which the gate cannot run correctly.
pub(crate) fn stop(cause: Arguments<'_>) -> ! {
    (get().warn)(format_args!("the program is stopped: {cause}"));
    // SAFETY: this ends the process.
    unsafe { system_call(libc::SYS_exit_group, [STOPPED]) };
    unreachable!("the process has ended")
}
