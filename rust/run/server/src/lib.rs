//! The pager of a `weft run` job. It runs in the `weft run` process, and holds the userfaultfd of every process of the job.
//!
//! ```text
//!  process ──faults, events──► pager ──► weft-run-policy: budget, page tables, slots
//!  evictor ◄──remove pages───    │  └──► storage: compressed tier ──► writeback ──► regions on lenders or disks
//!                                └─────► supervisor: Python, with the leases and the messages
//! ```
//!
//! One thread runs the event loop, and never blocks on a process or a lender. It makes every decision. The *shards* do the
//! work on content: each has a thread that installs, hashes and compresses, one that reads from lenders, one that writes to them,
//! and one that removes pages in the process. With a single shard, the event loop does the first two itself.

mod disk;
mod pager;
mod process;
mod procfs;
mod settings;
mod storage;
mod supervisor;
mod watchdog;
mod watched;

pub use disk::prepare_page_file;
pub use pager::serve;
pub use settings::Settings;
pub use weft_run_protocol::tokens_of;
