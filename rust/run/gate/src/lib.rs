//! The gate: pins the memory of each system call, for users whose system calls cannot wait for missing pages.
//!
//! Syscall user dispatch turns every system call of the program into a SIGSYS. The handler pins the call's buffers and faults them
//! in. It then returns to a stub, which makes the call with the program's own registers and signal mask, and unpins.
//!
//! ```text
//!  program ──SIGSYS──► handler ──► calls ──► table, buffers ──► stub: syscall, unpin ──► program
//!                         │          └─► signal_calls, clone, splitting: done in the handler
//!  any other signal ──────┴──► interruption ──► delivery ──► the program's handler
//! ```
//!
//! Until paging starts, `direct` makes the commonest calls without a trap.
//!
//! The program's code never runs inside the handler or the stub, and never sees them in a signal context. Decision 31 has the safety argument.
//! To support another system call, add a line to `table.rs`, and a case to `tests/process/gate_buffers`.
//!
//! Everything here can run in a signal handler, on a stack of the gate: it must not allocate, or use thread-local data.

#![cfg(target_arch = "x86_64")]

mod actions;
mod assembly;
mod buffers;
mod calls;
mod clone;
mod commands;
mod delivery;
mod direct;
mod files;
mod forwarding;
mod frame;
mod handler;
mod hooks;
mod interruption;
mod pending;
mod program_memory;
mod refusals;
mod signal_calls;
mod splitting;
mod table;
mod thread;
mod ticks;

pub use direct::call_directly;
pub use handler::{arm, bypass, leave};
pub use hooks::{Hooks, Unknown};
