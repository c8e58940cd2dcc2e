//! The `tcpx` transport: payload arrives in a bounce buffer, and is gathered from there.
//!
//! On the wire it is ordinary TCP, so any server can answer it. Only the receiving end differs: it works as on machines
//! whose network card places payload in pages of its own. [`Bounce`](bounce_buffer::Bounce) is the buffer with its
//! bookkeeping. Received bytes become blocks of fragments. A block is unpacked to its destination by the CPU (in
//! [`TcpxLane`] and [`TcpxDriven`]) or by a device, if the caller takes the blocks itself. Then its slot is given back,
//! in order.
//!
//! It costs one copy more than `tcp`. It is for targets that a socket cannot write to (a device's memory), and for
//! testing all of this on machines without such devices.

mod bounce_buffer;

pub use bounce_buffer::{PARTS_HELD_MAX, Taken, TcpxDriven, TcpxLane, TcpxOptions};
