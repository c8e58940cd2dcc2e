//! Transfers between two processes on one host. The owner of the memory checks the grant; after that, bytes move
//! without the owner and without the network.
//!
//! ```text
//! client                               owner
//!   │── connect, abstract UNIX socket ──►│  the kernel tells each who the other is
//!   │◄── "WIPC", life, where the counter page ──│  with the counter page's descriptor
//!   │── attach: opening and grant ──────►│  checked as on any lane
//!   │◄── slot, address, size ────────────│  with the memory's descriptor, if it can be mapped
//!   └── check the slot · copy · check again     without the owner
//! ```
//!
//! There are two ways to copy. Memory behind a sealed memfd is mapped by the client, only the granted range and
//! read-only, so that a read is a plain copy ([`mapped_buffers`]). For all other memory, and for every write, the
//! kernel copies between the two processes, which it allows within one user ([`buffer_lane`]). docs/internals/decisions/0004 says
//! why no writable mapping is ever handed over.
//!
//! GPU memory is opened by CUDA IPC, for each copy anew, and the client counts itself in as for copies by the kernel.
//! So the owner never frees memory that another process has open, which CUDA forbids.
//!
//! Extents of regions that a server lends ([`granting_access`]) work the same way. They have a socket of their own, are
//! open to processes of any user, and can only be mapped ([`reading_regions`]).
//!
//! The owner gives each client a page of shared memory, the *counter page*. For each attached buffer it has a *slot*: a gate,
//! and a count of copies in progress. An owner that takes a buffer back closes its gate. A client that copies through
//! the kernel has counted itself in, and the owner waits until it has left. A client that copies out of a mapping
//! checks the gate again afterwards and discards what it read if the gate was closed, so the owner need not wait.
//! Either way, nothing is copied into memory that is no longer lent, and no stale bytes are used. If a client dies
//! while inside, the end of its connection removes it from the count. What if the kernel does not allow such copies?
//! The first copy fails at once, and TCP is used.

mod asking_for_access;
mod buffer_lane;
mod granting_access;
mod listeners;
mod mapped_buffers;
mod mapped_extents;
mod mapped_lane;
mod reading_regions;
mod sharing_server;
mod unmapping;

pub use buffer_lane::IpcTransport;
pub use granting_access::serve_endpoint;
pub use mapped_extents::IpcCounters;
pub use reading_regions::IpcUpgrade;
pub use sharing_server::IpcServer;
pub use unmapping::Watch;

/// The first bytes that an owner sends.
const MAGIC: [u8; 4] = *b"WIPC";
/// The length of its hello: magic, life, the word on the counter page, the word's address.
const HELLO_BYTES: usize = 28;
/// The first byte of an answer that grants an attach.
const GRANTED: u8 = 0;
/// The first byte of a refusal; the code and an explanation follow.
const REFUSED: u8 = 1;
/// The first byte of a grant for the start of a small extent, which no bitmap follows.
const GRANTED_SMALL: u8 = 2;
/// The length of a grant: this byte, slot u32, gate number u32, address u64, size u64, writable u8, expiry u64, and
/// the buffer's offset in the descriptor u64, which is meaningless without a descriptor.
const GRANTED_BYTES: usize = 42;
/// The index with which a client attaches GPU memory. The grant is then followed by a [`weft_cuda::SharedMemory`].
const GPU_INDEX: u32 = 0x0047_5055;
