//! How the processes of a job talk to its pager.
//!
//! * A process's *eviction thread* has a [`Connection`], over which it joins the job and takes [`Order`]s.
//! * The program's own threads have no descriptor, because the program could close it. They post [`Request`]s in the
//!   [`Mailbox`], and wake the pager with a userfaultfd event.
//!
//! ```text
//!  joining     Hello ► ◄ Welcome   (fork)   Join ► ◄ Joined
//!  eviction    ◄ Lock  Locked ►  { ◄ Prepare  Prepared ►  ◄ Remove  Removed ► }  ◄ Unlock
//! ```

mod connection;
mod latch;
mod mailbox;
mod messages;

pub use connection::Connection;
pub use latch::Latch;
pub use mailbox::{BLOCK_BYTES, ControlArea, Mailbox, ROUND_BLOCKS};
pub use messages::{Content, DECLINED, Method, Order, Outcome, Report, Request, Token, tokens_of};
