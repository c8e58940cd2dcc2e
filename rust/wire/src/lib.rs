//! The wire protocol: frames, the handshake and grants, as bytes. No sockets, no clock, no randomness.
//!
//! Every frame is a 64-byte little-endian [`Header`], then `count` ranges of 16 bytes, then the payload. Everything
//! from a peer is parsed here into types that cannot hold invalid values; a [`WireError`] says which field is invalid
//! and why. `docs/internals/wire.md` describes the same in prose.

#![forbid(unsafe_code)]

mod advert;
mod cache_request;
mod checksummed_record;
mod code;
mod compressed_record;
mod control_message;
mod forwarding;
mod grant;
mod handshake;
mod header;
mod item;
mod notification_size;
mod opening;
mod plugin_request;
mod range;
mod reader;
mod secret;
mod stride;
mod stripes_to_keep;
mod wire_error;

pub use advert::{Advert, ExtentName};
pub use cache_request::{
    BLOCKS_MOVED_MAX, BlockName, CACHE_GRANT_TOPIC, CACHE_PROBE_BYTES, CACHE_PROBE_TAG, CACHE_PROBE_TOPIC,
    CACHES_GRANTED, CLAIMED, CacheHead, CacheOperation, KEY_BYTES_MAX, RESERVED_BLOCKS,
};
pub use checksummed_record::ChecksummedHead;
pub use code::{Code, Refusal};
pub use compressed_record::{Codec, RECORD_BYTES_MAX, RECORD_HEAD_BYTES, RecordHead};
pub use control_message::{ControlMessage, ENVELOPE_BYTES, Greeting};
pub use forwarding::{FORWARDING_TOPIC, Forwarding};
pub use grant::{Grant, GrantError, Mode, Rights, grant_key, http_token};
pub use handshake::{
    ClientHello, ClientProof, ENCRYPTION_REQUIRED, FEATURE_CHECKSUMS, FEATURE_COMPRESSION, FEATURE_DUPLEX,
    FEATURE_LENGTHS, FEATURE_POSTCARD, FEATURE_STRIDES, FEATURES_ALWAYS, Hello, ServerHello, UNENCRYPTED_PEERS_TOPIC,
    hello_key, ipc_socket, range_version_mismatch, tls_seed,
};
pub use header::{Flags, HEADER_BYTES, Header, Kind, MAGIC};
pub use item::{ITEM_BYTES, Item};
pub use notification_size::{NOTICE_BYTES_MAX, NOTICE_NAME_BYTES_MAX, NOTICE_PART_BYTES_MAX, check_notification};
pub use opening::{OPENING_BYTES, decode_opening, encode_opening, open_request};
pub use plugin_request::{PLUGIN_TOPIC, PluginRequest};
pub use range::{RANGE_BYTES, Range, decode_ranges, total_bytes};
pub use reader::Reader;
pub use secret::{cluster_of_secret, from_hex, serial_of_secret};
pub use stride::Stride;
pub use stripes_to_keep::{LENGTH_TOPIC, STRIPE_BYTES, STRIPE_DIGEST_TOPIC, Unflushed, UnflushedExtents};
pub use wire_error::WireError;

/// The version that this crate supports.
pub const VERSION: u8 = 1;
/// Largest payload of one frame, in bytes. Larger transfers are split, so that no peer can make another hold more.
pub const PAYLOAD_BYTES_MAX: u64 = 64 << 20;
/// Most ranges in one frame: sixteen kilobytes of range list, received into a fixed buffer.
pub const RANGES_MAX: u32 = 1024;
/// Largest payload before the peer has proved the secret: enough for a hello with the longest name.
pub const HELLO_BYTES_MAX: u64 = 512;
/// Largest payload of a message, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 8 << 20;
/// Most pages in one sparse read: one bit each in the reply's tag.
pub const SPARSE_PAGES_MAX: u64 = 64;
/// The page size in sparse answers.
pub const PAGE_BYTES: u64 = 4096;
/// Longest name of a node in a hello, or of a holder in a grant, in bytes.
pub const NAME_BYTES_MAX: usize = 256;
