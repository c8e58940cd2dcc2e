//! Tests of connections and lenders that can share a process. They are one program, because each program is compiled and linked anew.

#[path = "../world/mod.rs"]
mod world;

mod arrays;
mod compression;
mod disconnects;
mod fuzzing;
mod lanes;
mod protection;
mod reading;
mod refusals;
mod region_client;
mod regions;
mod replicas;
mod rotation;
mod tls;
mod unflushed;
