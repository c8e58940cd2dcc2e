//! Compression beneath the wire protocol, for links that are slower than a CPU compresses.
//!
//! Both sides say in the handshake that they support it. Each then decides by itself about what it sends: connections
//! begin without compression, [`LinkWatch`] measures how fast the link is, and if it is slow, the next
//! frame's header has the flag `COMPRESSED`. Everything after that header is sent as records of up to 64 KiB, and
//! [`Gain`] decides for each record whether compressing it saves time. Fast links never see any of this.
//!
//! Like TLS, it is a layer of [`crate::connections::stream::Stream`], so that pages, evictions,
//! replicas, files and objects share it without knowing of it. Records are independent of each other: a page that is
//! compressed together with another's content could tell a listener something about it, and a server needs no memory
//! for each connection's past.
//!
//! What do pages cost that are all alike? Those of zeros that are fetched cost nothing on any link, because answers name
//! them in a bit map. Any other page of one repeated byte or word costs some 40 bytes alone, and fewer than 20 in a full
//! record. A second bit map would gain nothing: none of these was in the files and heaps that `benches links` sends.

mod codecs;
mod gain;
mod link_speed;
mod reader;
#[cfg(test)]
mod round_trips;
mod setting;
mod writer;

pub(crate) use link_speed::LinkWatch;
pub(super) use reader::RecordReader;
pub use setting::Compression;
pub(super) use writer::RecordWriter;
