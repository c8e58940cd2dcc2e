//! Tests that need no RDMA device. They are one program, because each program is compiled and linked anew.

#[path = "../asking/mod.rs"]
mod asking;
#[path = "../fake/mod.rs"]
mod fake;
#[path = "../../../transport/tests/world/mod.rs"]
mod world;

mod faults;
mod layout;
