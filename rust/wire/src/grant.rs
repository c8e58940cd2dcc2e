//! Grants: proof of the right to access a region, signed by the coordinator. Lenders check them without contacting any
//! other process. This file checks only the format and the signature; a lender's full check is in
//! `weft_transport`, in `serving/grants.rs`.
//!
//! ```text
//!  0 "WGR1"   4 mode u8   5 rights u8   6 zero u16   8 cluster_id [16]   24 generation u64   32 expires_at_ms u64
//! 40 region length u16   42 holder length u16   44 region utf-8, holder utf-8   then HMAC-SHA256 of all before [32]
//! ```

use ring::hmac;

use crate::NAME_BYTES_MAX;

const MAGIC: [u8; 4] = *b"WGR1";
const FIXED_BYTES: usize = 44;
const MAC_BYTES: usize = 32;

/// The key that authenticates grants, derived from the cluster's secret.
pub fn grant_key(secret: &[u8]) -> [u8; 32] {
    authenticate(secret, b"weft/1 grant")
}

/// The bearer token for the coordinator's HTTP interface, derived from the cluster's secret.
pub fn http_token(secret: &[u8]) -> String {
    authenticate(secret, b"weft/1 http").iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn authenticate(key: &[u8], message: &[u8]) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message);
    tag.as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
}

/// Compares in constant time.
pub(crate) fn verifies(key: &[u8], message: &[u8], proof: &[u8]) -> bool {
    hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), message, proof).is_ok()
}

/// How a process attaches a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Mode {
    /// Read-only: the region is sealed and may have any number of readers.
    Read = 1,
    /// The only reader and writer.
    Exclusive = 2,
    /// Reads come from the region; writes stay in the mapping.
    Private = 3,
    /// Elements of an array are read and written without a mapping, by any number of holders of one generation.
    Shared = 4,
}

/// What a grant permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rights(u8);

impl Rights {
    /// Reading.
    pub const READ: Self = Self(1);
    /// Reading and writing.
    pub const READ_WRITE: Self = Self(3);
    /// Reading, and writing to the first replica of an extent, which forwards the bytes to the others.
    pub const FORWARDED: Self = Self(7);

    /// Whether the lender forwards what is written.
    pub const fn is_forwarded(self) -> bool {
        self.0 & 4 != 0
    }

    /// Whether bytes may be written.
    pub const fn can_write(self) -> bool {
        self.0 & 2 != 0
    }
}

/// An authenticated grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The cluster in which it is valid.
    pub cluster_id: [u8; 16],
    /// The region it opens.
    pub region_id: String,
    /// The attachment's generation; lenders refuse older ones.
    pub generation: u64,
    /// How the holder attaches the region.
    pub mode: Mode,
    /// What the holder may do.
    pub rights: Rights,
    /// The holder's name, for messages and logs.
    pub holder: String,
    /// When it expires, in milliseconds of the Unix clock.
    pub expires_at_ms: u64,
}

/// Why bytes are not a valid grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrantError {
    /// The format is wrong.
    Malformed(&'static str),
    /// The format is right, but the authentication fails.
    Forged,
}

impl Grant {
    /// Encodes the grant, authenticated with `key`.
    ///
    /// # Panics
    /// If the region or the holder is longer than 65 535 bytes; both are limited to much less.
    pub fn mint(&self, key: &[u8; 32]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.region_id.len() + self.holder.len() + MAC_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&[self.mode as u8, self.rights.0, 0, 0]);
        bytes.extend_from_slice(&self.cluster_id);
        bytes.extend_from_slice(&self.generation.to_le_bytes());
        bytes.extend_from_slice(&self.expires_at_ms.to_le_bytes());
        bytes.extend_from_slice(&u16::try_from(self.region_id.len()).expect("a region id is short").to_le_bytes());
        bytes.extend_from_slice(&u16::try_from(self.holder.len()).expect("a holder is short").to_le_bytes());
        bytes.extend_from_slice(self.region_id.as_bytes());
        bytes.extend_from_slice(self.holder.as_bytes());
        let mac = authenticate(key, &bytes);
        bytes.extend_from_slice(&mac);
        bytes
    }

    /// The rights stated in a grant, for its holder, which cannot authenticate them. `None` if the bytes are not a
    /// grant.
    pub fn claimed_rights(bytes: &[u8]) -> Option<Rights> {
        match bytes.get(..6)? {
            [magic @ .., _, 1] if *magic == MAGIC => Some(Rights::READ),
            [magic @ .., _, 3] if *magic == MAGIC => Some(Rights::READ_WRITE),
            [magic @ .., _, 7] if *magic == MAGIC => Some(Rights::FORWARDED),
            _ => None,
        }
    }

    /// When a grant says that it expires, in milliseconds of the Unix clock; also for its holder.
    pub fn claimed_end(bytes: &[u8]) -> Option<u64> {
        let end = bytes.get(32..40).filter(|_| bytes.starts_with(&MAGIC))?;
        Some(u64::from_le_bytes(end.try_into().expect("eight bytes")))
    }

    /// Decodes and authenticates a grant. Authentication comes before any field is trusted.
    ///
    /// # Errors
    /// [`GrantError::Malformed`] if the format is wrong, [`GrantError::Forged`] if the authentication fails.
    pub fn verify(bytes: &[u8], key: &[u8; 32]) -> Result<Self, GrantError> {
        if bytes.len() < FIXED_BYTES + MAC_BYTES || bytes[..4] != MAGIC {
            return Err(GrantError::Malformed("it is too short or does not start with WGR1"));
        }
        let (body, mac) = bytes.split_at(bytes.len() - MAC_BYTES);
        if !verifies(key, body, mac) {
            return Err(GrantError::Forged);
        }
        let region_len = usize::from(u16::from_le_bytes([body[40], body[41]]));
        let holder_len = usize::from(u16::from_le_bytes([body[42], body[43]]));
        if body.len() != FIXED_BYTES + region_len + holder_len || holder_len > NAME_BYTES_MAX {
            return Err(GrantError::Malformed("its lengths do not add up"));
        }
        let text = |range: std::ops::Range<usize>| {
            std::str::from_utf8(&body[range]).map(str::to_owned).map_err(|_| GrantError::Malformed("it is not utf-8"))
        };
        let mode = match body[4] {
            1 => Mode::Read,
            2 => Mode::Exclusive,
            3 => Mode::Private,
            4 => Mode::Shared,
            _ => return Err(GrantError::Malformed("there is no such mode")),
        };
        let rights = match body[5] {
            1 => Rights::READ,
            3 => Rights::READ_WRITE,
            7 => Rights::FORWARDED,
            _ => return Err(GrantError::Malformed("there are no such rights")),
        };
        Ok(Self {
            cluster_id: body[8..24].try_into().expect("sixteen bytes"),
            region_id: text(FIXED_BYTES..FIXED_BYTES + region_len)?,
            generation: u64::from_le_bytes(body[24..32].try_into().expect("eight bytes")),
            mode,
            rights,
            holder: text(FIXED_BYTES + region_len..body.len())?,
            expires_at_ms: u64::from_le_bytes(body[32..40].try_into().expect("eight bytes")),
        })
    }
}
