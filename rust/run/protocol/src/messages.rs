//! The messages. Both sides come from one build, so they have no version.

#![expect(missing_docs, reason = "the variants describe their fields")]

use serde::{Deserialize, Serialize};

/// Proves that a process belongs to the job. It is in the job's environment, which other users cannot read.
pub type Token = [u8; 32];

/// Splits a job's secret into the token of its processes, and the one with which the pager proves itself. A process may outlive the
/// pager, and anyone can then listen on its socket.
pub fn tokens_of(secret: &str) -> Option<[Token; 2]> {
    let (tokens, []) = secret.as_bytes().as_chunks() else { return None };
    tokens.try_into().ok()
}

/// How eviction threads remove pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Method {
    /// With `UFFDIO_MOVE`.
    Move,
    /// By copying and reclaiming. If it `protects`, mappings are also registered for write protection.
    Copy { protects: bool },
}

/// From a process to the pager.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Report {
    /// The first message. With a `parent`, that address space is about to fork, and the connection is for its child.
    /// A process `is_known` if the pager already serves it.
    Hello { token: Token, parent: Option<u64>, is_known: bool },
    /// The only message of a connection that asks for [`Order::Pool`].
    NeedsPool { token: Token },
    /// The process has dropped its privileges or changed its root, and waits for [`Order::Device`].
    NeedsDevice,
    /// Comes with one end of a socket pair, the *lifeline*: if the pager closes it, the kernel kills the process. It also comes
    /// with a userfaultfd, unless the pager has that of the `known` address space already.
    Join { control_area: u64, evictor_thread: u32, known: Option<u64> },
    /// The program's mappings do not change until [`Order::Unlock`].
    Locked,
    /// The program is changing them, or forks.
    Busy,
    /// The pages are ready for [`Order::Remove`].
    Prepared,
    /// What became of each block of the batch.
    Removed(Vec<Outcome>),
    /// It has all of its pages, and no longer dies with the pager. It waits for the connection to close.
    Left,
}

/// What became of a block's pages, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Outcome {
    /// These are in the mailbox.
    pub removed: u64,
    /// The eviction thread has caused a remove event for these.
    pub caused: u64,
    /// These were not there.
    pub absent: u64,
}

/// From the pager to an eviction thread.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Order {
    /// The token is right. `proof` is the pager's.
    Welcome { method: Method, proof: Token },
    /// What the pool had free; `None` until the coordinator has answered.
    Pool { free_bytes: Option<u64>, proof: Token },
    /// Comes with `/dev/userfaultfd`, if the pager can open that.
    Device,
    /// Comes with the mailbox, the userfaultfd and standard error; then with `pagemap` and `mem`, if the pager can open them.
    Joined { space: u64, is_paging: bool },
    /// The pager has failed with this error number.
    Refused { error: i32 },
    /// The child has touched an evicted page at this address before it joined, and has read zeros.
    Corrupted { address: u64 },
    /// The parent has moved evicted pages, and that may have been before the fork or after it.
    Outdated,
    /// Register all mappings.
    StartPaging,
    /// Keep the program from changing its mappings, and from forking. Evict with at least so many threads, if they can be had.
    Lock { evictors: usize, blocks: usize },
    /// Make a batch of pages exclusive, given as each block's address and bits. This may fault.
    Prepare(Vec<(u64, u64)>),
    /// Remove prepared pages, given as each block's bits and the evicted pages between them. This must not fault.
    Remove(Vec<(u64, u64)>),
    /// Undo `Lock`.
    Unlock,
    /// Make a lost page raise SIGBUS, on a kernel without `UFFDIO_POISON`.
    Poison { address: u64 },
    /// End the eviction thread.
    Exit,
    /// The job ends: request [`Request::Release`], and end paging. The answer is [`Report::Left`] or [`Report::Busy`].
    Leave,
}

/// The response to a request that must wait for the eviction thread. The request may be repeated.
pub const DECLINED: u64 = u64::MAX;

/// What a range may hold when paging starts. The kernel does not tell the age of pages, so their addresses must.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Content {
    /// It has never been writable.
    Empty,
    /// A heap, which grows upwards.
    OldestBelow,
    /// Mappings that the kernel has placed, each below the ones before.
    OldestAbove,
}

/// From a thread of the program to the pager, which responds with a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Request {
    /// May the process map so many writable bytes without being paged? 1 or 0.
    Reserve { bytes: u64 },
    /// Page a new mapping, which `is_empty` unless it was moved there.
    Register { start: u64, end: u64, is_empty: bool },
    /// So much memory that is not paged may be used soon, or at any time if it `is_lasting`. [`DECLINED`] until it is free.
    MakeRoom { bytes: u64, is_lasting: bool },
    /// The announced fork has happened, or has failed.
    Forked,
    /// Page an older mapping, whose content is evicted after that of the one before. A series of these ends with one that `is_last`.
    Adopt { start: u64, end: u64, content: Content, is_last: bool },
    /// What the kernel does not report about a range: whether it is read-only, and has `MADV_WIPEONFORK`.
    Describe { start: u64, end: u64, is_read_only: bool, is_wiped: bool },
    /// How many bytes of the process are evicted?
    CountEvicted,
    /// Fetch all pages, and stop paging the process.
    Release,
    /// Send [`Order::Exit`]. This and the next one may be [`DECLINED`].
    DismissEvictor,
    /// For the gate's stress mode: evict all that can be.
    EvictAll,
}
