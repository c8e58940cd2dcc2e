//! Tests of endpoints that can share a process. They are one program, because each program is compiled and linked anew.

#[path = "../load/mod.rs"]
mod load;
#[macro_use]
#[path = "../world/mod.rs"]
mod world;

mod control_messages;
mod extents;
mod faults;
mod hostile;
mod mapped_buffers;
mod memory;
mod pace;
mod rdma;
mod rpc;
mod transfers;
mod two_links;
mod upgrade;
mod vectors;
