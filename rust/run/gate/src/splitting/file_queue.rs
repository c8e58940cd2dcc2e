//! Keeps other threads' calls on a regular file from coming between the pieces of a split one.
//!
//! This is Lamport's bakery algorithm. A thread publishes its access, and draws a ticket if any call is being split. It then waits for
//! the conflicting accesses with a lower ticket or none. Two whole calls never conflict, because the kernel orders those.

use std::ffi::c_int;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

use super::transfer::{Form, Transfer};
use crate::assembly::system_call;
use crate::files::{self, File, Kind};
use crate::frame::Call;
use crate::thread::{self, Thread};

const PAUSE_NS: u64 = 200_000;

static SPLIT_CALLS: AtomicUsize = AtomicUsize::new(0);
static NEXT_TICKET: AtomicU64 = AtomicU64::new(1);

/// What a call does to a file, in one word that the stub can clear: flags, the descriptor, and a hash of the inode. A collision
/// only makes a call wait needlessly.
#[derive(Clone, Copy)]
pub struct Access(u64);

impl Access {
    const READS: u64 = 1;
    const WRITES: u64 = 2;
    /// It moves the descriptor's position, or closes it.
    const CHANGES_DESCRIPTOR: u64 = 4;
    const IS_SPLIT: u64 = 8;
    const DESCRIPTOR: u64 = 0x0fff_fff0;
    const INODE: u64 = u64::MAX << 28;

    fn new(flags: u64, descriptor: c_int, identity: u64) -> Self {
        Self(flags | (descriptor as u64) << 4 & Self::DESCRIPTOR | identity & Self::INODE)
    }

    pub fn to(file: File, transfer: &Transfer) -> Self {
        let moves = if transfer.form == Form::AtPosition { Self::CHANGES_DESCRIPTOR } else { 0 };
        Self::new(moves | if transfer.reads { Self::READS } else { Self::WRITES }, transfer.file, file.identity)
    }

    /// That of a call which is no transfer.
    pub fn of(call: &Call) -> Option<Self> {
        let [first, second, ..] = call.arguments.map(|argument| argument as c_int);
        match call.number {
            libc::SYS_lseek | libc::SYS_close => Some(Self::new(Self::CHANGES_DESCRIPTOR, first, 0)),
            libc::SYS_dup2 | libc::SYS_dup3 => Some(Self::new(Self::CHANGES_DESCRIPTOR, second, 0)),
            libc::SYS_ftruncate | libc::SYS_fallocate => {
                let file = files::describe(first);
                (file.kind == Kind::Regular).then(|| Self::new(Self::WRITES, first, file.identity))
            }
            _ => None,
        }
    }

    fn conflicts_with(self, other: Self) -> bool {
        let either = |flag| (self.0 | other.0) & flag != 0;
        let same = |field| (self.0 ^ other.0) & field == 0;
        other.0 != 0
            && either(Self::IS_SPLIT)
            && (same(Self::INODE) && either(Self::WRITES) || same(Self::DESCRIPTOR) && either(Self::CHANGES_DESCRIPTOR))
    }
}

/// Waits for a call's turn, which lasts until the call [ends](crate::assembly::StubState::end_call). Like the kernel's wait for the
/// lock of an inode, it ends when the earlier calls do.
pub fn enter(thread: &Thread, access: Access) {
    if try_enter(thread, access) {
        return;
    }
    let ticket = NEXT_TICKET.fetch_add(1, SeqCst);
    thread.file_ticket.store(ticket, SeqCst);
    for other in thread::all() {
        while access.conflicts_with(Access(other.stub.file_access.load(SeqCst)))
            && other.file_ticket.load(SeqCst) < ticket
        {
            // SAFETY: the time is a live value.
            unsafe { system_call(libc::SYS_nanosleep, [[0, PAUSE_NS].as_ptr() as u64]) };
        }
    }
}

/// Publishes an access. Returns whether it has its turn, because no call is being split.
pub fn try_enter(thread: &Thread, access: Access) -> bool {
    thread.file_ticket.store(0, Relaxed);
    thread.stub.file_access.store(access.0, SeqCst);
    SPLIT_CALLS.load(SeqCst) == 0
}

/// Makes other calls draw tickets, until it is dropped.
pub struct SplitCall(());

/// As [`enter`], for a call that is split.
pub fn enter_split(thread: &Thread, access: Access) -> SplitCall {
    SPLIT_CALLS.fetch_add(1, SeqCst);
    enter(thread, Access(access.0 | Access::IS_SPLIT));
    SplitCall(())
}

impl Drop for SplitCall {
    fn drop(&mut self) {
        SPLIT_CALLS.fetch_sub(1, SeqCst);
    }
}
