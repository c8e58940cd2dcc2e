//! Gives this library to each program that the job starts and that can load it, whatever its environment, and to no other.
//!
//! All but [`shell`] may run in a child of `vfork` or in a signal handler, so it allocates nothing, and uses little stack.

mod calls;
pub mod environment;
pub mod filters;
mod scratch;
mod shell;
mod target;
