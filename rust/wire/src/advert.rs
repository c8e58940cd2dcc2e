//! Adverts: the owner of a buffer passes one to a peer to give it access.
//!
//! ```text
//!  0 "WAD1"   4 flags u32 (1: may be written)   8 buffer u64   16 incarnation u64   24 size u64
//! 32 owner length u16   34 grant length u16   36 owner utf-8, grant
//! ```
//!
//! The owner checks only the grant inside; the other fields inform the holder. A modified advert is refused by the
//! owner.

use std::sync::Arc;

use crate::handshake::name;
use crate::{Grant, Mode, NAME_BYTES_MAX, Reader, Rights, WireError};

const MAGIC: [u8; 4] = *b"WAD1";
const FIXED_BYTES: usize = 36;

/// Names an extent of a region, for adverts that do not refer to a buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtentName {
    /// The region.
    pub region_id: String,
    /// The extent's index in it.
    pub index: u32,
}

/// The right to access one range of a buffer, or one extent of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advert {
    /// The owner's number for the range; never reused.
    pub buffer: u64,
    /// The owner's incarnation.
    pub incarnation: u64,
    /// The number of accessible bytes, counted from zero.
    pub size_bytes: u64,
    /// Whether they may be written.
    pub writable: bool,
    /// The owner's name.
    pub owner: String,
    /// The grant that the owner checks.
    pub grant: Arc<[u8]>,
    /// The extent, if it is one. Such an advert is created from a grant where it is used, and is never sent.
    pub extent: Option<ExtentName>,
}

impl Advert {
    /// The right to an extent of a region, with a grant signed elsewhere. `number` is the holder's own number for it,
    /// different from that of its other adverts.
    pub fn of_extent(number: u64, name: ExtentName, incarnation: u64, size_bytes: u64, grant: Arc<[u8]>) -> Self {
        let (writable, owner, extent) = (true, String::new(), Some(name));
        Self { buffer: number, incarnation, size_bytes, writable, owner, grant, extent }
    }

    /// The name of the range at its owner.
    pub fn region(&self) -> String {
        self.extent.as_ref().map_or_else(|| Self::region_id(self.buffer), |extent| extent.region_id.clone())
    }

    /// The index of its extent there.
    pub fn index(&self) -> u32 {
        self.extent.as_ref().map_or(0, |extent| extent.index)
    }

    /// The region name under which a buffer's range is served.
    pub fn region_id(buffer: u64) -> String {
        format!("buffer-{buffer:016x}")
    }

    /// The inverse of [`region_id`](Self::region_id); `None` for the id of a region.
    pub fn buffer_of(region_id: &str) -> Option<u64> {
        region_id.strip_prefix("buffer-").and_then(|number| u64::from_str_radix(number, 16).ok())
    }

    /// The grant for a range, before it is signed. The content follows from the cluster and these numbers; only a
    /// holder of the key can sign it.
    pub fn grant_for(cluster_id: [u8; 16], buffer: u64, writable: bool, expires_at_ms: u64) -> Grant {
        let (mode, rights) = if writable { (Mode::Exclusive, Rights::READ_WRITE) } else { (Mode::Read, Rights::READ) };
        Grant {
            cluster_id,
            region_id: Self::region_id(buffer),
            generation: 1,
            mode,
            rights,
            holder: String::new(),
            expires_at_ms,
        }
    }

    /// Whether both give the same access: the same range, incarnation and grant. The other fields only inform the
    /// holder.
    pub fn opens_the_same(&self, other: &Self) -> bool {
        (self.buffer, self.incarnation, &self.grant, &self.extent)
            == (other.buffer, other.incarnation, &other.grant, &other.extent)
    }

    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.owner.len() + self.grant.len());
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&u32::from(self.writable).to_le_bytes());
        bytes.extend_from_slice(&self.buffer.to_le_bytes());
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(&self.size_bytes.to_le_bytes());
        bytes.extend_from_slice(&u16::try_from(self.owner.len()).expect("a name is short").to_le_bytes());
        bytes.extend_from_slice(&u16::try_from(self.grant.len()).expect("a grant is short").to_le_bytes());
        bytes.extend_from_slice(self.owner.as_bytes());
        bytes.extend_from_slice(&self.grant);
        bytes
    }

    /// Decodes an advert.
    ///
    /// # Errors
    /// The format is wrong. Only the owner can tell whether the grant inside is valid.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, "an advert has at least 36 bytes");
        let (magic, flags) = (reader.array()?, reader.u32()?);
        let (buffer, incarnation, size_bytes) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let (owner_bytes, grant_bytes) = (usize::from(reader.u16()?), usize::from(reader.u16()?));
        if magic != MAGIC {
            return Err(WireError::Payload("an advert starts with WAD1"));
        }
        if flags > 1
            || owner_bytes > NAME_BYTES_MAX
            || reader.rest.len() != owner_bytes + grant_bytes
            || size_bytes == 0
        {
            return Err(WireError::Payload("an advert's flags, size or lengths are wrong"));
        }
        let owner = name(reader.take(owner_bytes)?)?;
        Ok(Self {
            buffer,
            incarnation,
            size_bytes,
            writable: flags == 1,
            owner,
            grant: reader.rest.into(),
            extent: None,
        })
    }
}
