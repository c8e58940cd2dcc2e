//! The serving side: one or more event loops, each of which drives its own connections.
//!
//! `event_loop` polls for readiness, `connection` moves bytes, `requests` decides, and `grants` checks grants. A request
//! is checked where the memory is, against handle, range, rights, time and generation. If it fails, it is refused with
//! an explanation and counted, and other connections are not affected.

mod admitted;
mod answer;
mod buffer_budget;
mod connection;
mod counters;
mod deadlines;
mod event_loop;
mod forwarding;
mod gpu_payload;
mod grants;
mod inbox;
mod incoming_writes;
mod keyring_watch;
mod loops;
mod outgoing;
mod requests;
mod server;
mod server_config;
mod server_state;
mod strided_writes;
mod without_rdma;

pub use admitted::{Admit, Admitted};
pub(crate) use answer::Answer;
pub use buffer_budget::BUFFERED_BYTES_MAX;
pub use counters::Counters;
pub use grants::Granted;
pub use inbox::{Inbox, Message, MessageSink, SideChannel, Ticket};
pub use server::Server;
pub use server_config::ServerConfig;
pub use without_rdma::RESERVED_TOPICS;
