//! A checked list of fragments of one message.
//!
//! ```text
//!  0 magic "UPK1"   4 version u16   6 zero u16    8 count u32     12 longest u32 (bytes of the longest fragment)
//! 16 total u64 (bytes of all)                    24 bounce u64 (bytes of the bounce buffer)
//! 32 target u64 (bytes of the target)            40 request u64
//! 48 bounce id u32                               52 slot u32     56 zero u64      64 count × fragment
//! ```
//!
//! A block is always valid: every fragment is inside both buffers, none is empty, no two write the same byte, and the
//! sums agree. Overlapping writes have no order on a GPU, so they are refused here. Before unpacking, the memory must
//! still be compared with the sizes for which the block was checked.

use std::fmt;

/// Most fragments in one block: what NCCL's plugins use, with 32 KiB of metadata to pass to a device.
pub const FRAGMENTS_MAX: usize = 2048;
/// Most bytes in one block. With one fragment per page this is half of [`FRAGMENTS_MAX`], which leaves space for
/// half-filled pages.
pub const SLICE_BYTES_MAX: u64 = 4 << 20;
/// Largest bounce buffer in bytes: offsets into it have 32 bits, and its length is a multiple of 16.
pub const BOUNCE_BYTES_MAX: u64 = (u32::MAX - 15) as u64;
/// A bounce buffer's base and length are multiples of this, so that a device can read it in units of 16 bytes.
pub const BOUNCE_ALIGNMENT: u64 = 16;
/// Bytes of an encoded fragment.
pub const FRAGMENT_BYTES: usize = 16;
/// Bytes before the fragments.
pub const BLOCK_HEADER_BYTES: usize = 64;

const MAGIC: [u8; 4] = *b"UPK1";
const VERSION: u16 = 1;

/// `source u32 | length u32 | target u64`, little-endian: offsets into the bounce buffer and into the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Fragment {
    /// Its offset in the bounce buffer.
    pub source: u32,
    /// Its length in bytes.
    pub length: u32,
    /// Its offset in the target.
    pub target: u64,
}

impl Fragment {
    /// The offset in the bounce buffer at which it ends.
    pub const fn source_end(&self) -> u64 {
        self.source as u64 + self.length as u64
    }

    /// The offset in the target at which it ends; `None` if that overflows.
    pub const fn target_end(&self) -> Option<u64> {
        self.target.checked_add(self.length as u64)
    }

    /// Encodes the fragment for a device.
    pub fn encode(&self) -> [u8; FRAGMENT_BYTES] {
        let mut bytes = [0; FRAGMENT_BYTES];
        bytes[0..4].copy_from_slice(&self.source.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.length.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.target.to_le_bytes());
        bytes
    }

    /// Decodes a fragment. Any 16 bytes are a fragment; the block checks whether it lies inside the buffers.
    pub fn decode(bytes: &[u8; FRAGMENT_BYTES]) -> Self {
        let [s0, s1, s2, s3, l0, l1, l2, l3, target @ ..] = *bytes;
        Self {
            source: u32::from_le_bytes([s0, s1, s2, s3]),
            length: u32::from_le_bytes([l0, l1, l2, l3]),
            target: u64::from_le_bytes(target),
        }
    }
}

/// The sizes of both buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// The size of the bounce buffer.
    pub bounce_bytes: u64,
    /// The size of the target.
    pub target_bytes: u64,
}

/// A checked list of fragments, with what is needed to unpack it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    ends: Ends,
    request: u64,
    bounce_id: u32,
    slot: u32,
    longest: u32,
    total_bytes: u64,
    fragments: Vec<Fragment>,
}

/// Why a list of fragments is not a valid block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BlockError {
    /// The length does not match the head and the count.
    Truncated {
        /// The actual length.
        bytes: usize,
        /// The expected length.
        wanted: usize,
    },
    /// The first bytes are not those of a block of this version.
    Foreign,
    /// Reserved bytes are not zero.
    Reserved,
    /// More fragments than a block can hold.
    Count(u64),
    /// More bytes than a block can move.
    TooLong(u64),
    /// The bounce buffer is too large, or not a multiple of 16.
    Bounce(u64),
    /// A fragment is empty.
    Empty {
        /// Its index.
        index: usize,
    },
    /// A fragment exceeds the bounce buffer.
    BeyondBounce {
        /// Its index.
        index: usize,
        /// Where it would end.
        end: u64,
        /// The size of the bounce buffer.
        bytes: u64,
    },
    /// A fragment exceeds the target.
    BeyondTarget {
        /// Its index.
        index: usize,
        /// Where it would end; the largest number if that overflows.
        end: u64,
        /// The size of the target.
        bytes: u64,
    },
    /// Two fragments write the same byte.
    Overlap {
        /// The first shared byte of the target.
        offset: u64,
    },
    /// The sum or the longest length in the head does not match the fragments.
    Sum {
        /// The value in the head.
        said: u64,
        /// The actual value.
        is: u64,
    },
    /// The given memory does not have the sizes for which the block was checked.
    OtherMemory {
        /// The given sizes.
        given: Ends,
        /// The checked sizes.
        checked: Ends,
    },
}

impl fmt::Display for BlockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated { bytes, wanted } => write!(f, "the block should have {wanted} bytes and has {bytes}"),
            Self::Foreign => f.write_str("the data is not a version 1 block"),
            Self::Reserved => f.write_str("a reserved field of the block is not zero"),
            Self::Count(count) => write!(f, "a block has at most {FRAGMENTS_MAX} fragments, this one {count}"),
            Self::TooLong(bytes) => write!(f, "a block moves at most {SLICE_BYTES_MAX} bytes, this one {bytes}"),
            Self::Bounce(bytes) => write!(
                f,
                "a bounce buffer has a multiple of {BOUNCE_ALIGNMENT} bytes and at most {BOUNCE_BYTES_MAX}, this one {bytes}"
            ),
            Self::Empty { index } => write!(f, "fragment {index} has no bytes"),
            Self::BeyondBounce { index, end, bytes } => {
                write!(f, "fragment {index} ends at {end}, the bounce buffer at {bytes}")
            }
            Self::BeyondTarget { index, end, bytes } => {
                write!(f, "fragment {index} would be written up to {end}, the target ends at {bytes}")
            }
            Self::Overlap { offset } => write!(f, "two fragments write byte {offset} of the target"),
            Self::Sum { said, is } => write!(f, "the block declares {said}, but its fragments total {is}"),
            Self::OtherMemory { given, checked } => write!(
                f,
                "the block was checked for a bounce buffer of {} and a target of {} bytes; it was handed {} and {}",
                checked.bounce_bytes, checked.target_bytes, given.bounce_bytes, given.target_bytes
            ),
        }
    }
}

impl std::error::Error for BlockError {}

impl Block {
    /// Checks `fragments` against both buffers.
    ///
    /// # Errors
    /// What is wrong with the first invalid fragment; overlaps are checked last.
    pub fn new(ends: Ends, fragments: Vec<Fragment>) -> Result<Self, BlockError> {
        if ends.bounce_bytes > BOUNCE_BYTES_MAX || !ends.bounce_bytes.is_multiple_of(BOUNCE_ALIGNMENT) {
            return Err(BlockError::Bounce(ends.bounce_bytes));
        }
        if fragments.len() > FRAGMENTS_MAX {
            return Err(BlockError::Count(fragments.len() as u64));
        }
        let (mut longest, mut total_bytes) = (0, 0u64);
        for (index, fragment) in fragments.iter().enumerate() {
            if fragment.length == 0 {
                return Err(BlockError::Empty { index });
            }
            let (end, bytes) = (fragment.source_end(), ends.bounce_bytes);
            if end > bytes {
                return Err(BlockError::BeyondBounce { index, end, bytes });
            }
            let (end, bytes) = (fragment.target_end().unwrap_or(u64::MAX), ends.target_bytes);
            if end > bytes || fragment.target_end().is_none() {
                return Err(BlockError::BeyondTarget { index, end, bytes });
            }
            longest = longest.max(fragment.length);
            total_bytes += u64::from(fragment.length);
        }
        if total_bytes > SLICE_BYTES_MAX {
            return Err(BlockError::TooLong(total_bytes));
        }
        check_disjoint(&fragments)?;
        Ok(Self { ends, request: 0, bounce_id: 0, slot: 0, longest, total_bytes, fragments })
    }

    /// The same block with its names: the request it answers, its bounce buffer, and its slot there.
    #[must_use]
    pub fn named(self, request: u64, bounce_id: u32, slot: u32) -> Self {
        Self { request, bounce_id, slot, ..self }
    }

    /// The sizes for which it was checked.
    pub fn ends(&self) -> Ends {
        self.ends
    }

    /// Its fragments, in their original order.
    pub fn fragments(&self) -> &[Fragment] {
        &self.fragments
    }

    /// The bytes it moves.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// The length of its longest fragment, from which a device derives its grid size.
    pub fn longest(&self) -> u32 {
        self.longest
    }

    /// Whether the memory has the sizes for which the block was checked.
    ///
    /// # Errors
    /// `OtherMemory`.
    pub fn fits(&self, given: Ends) -> Result<(), BlockError> {
        if given == self.ends { Ok(()) } else { Err(BlockError::OtherMemory { given, checked: self.ends }) }
    }

    /// Encodes the block for a device or another language.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        bytes[8..12].copy_from_slice(&u32::try_from(self.fragments.len()).expect("at most 2,048").to_le_bytes());
        bytes[12..16].copy_from_slice(&self.longest.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.total_bytes.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.ends.bounce_bytes.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.ends.target_bytes.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.request.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.bounce_id.to_le_bytes());
        bytes[52..56].copy_from_slice(&self.slot.to_le_bytes());
        bytes.extend(self.fragments.iter().flat_map(Fragment::encode));
        bytes
    }

    /// Decodes and checks a block. It accepts exactly what `encode` produces.
    ///
    /// # Errors
    /// As [`Block::new`]; also a head that is truncated, foreign or inconsistent with what follows.
    pub fn decode(bytes: &[u8]) -> Result<Self, BlockError> {
        let wanted = BLOCK_HEADER_BYTES;
        let head = bytes.get(..wanted).ok_or(BlockError::Truncated { bytes: bytes.len(), wanted })?;
        if head[0..4] != MAGIC || head[4..6] != VERSION.to_le_bytes() {
            return Err(BlockError::Foreign);
        }
        if head[6..8] != [0; 2] || head[56..64] != [0; 8] {
            return Err(BlockError::Reserved);
        }
        let count = number32(head, 8) as usize;
        if count > FRAGMENTS_MAX {
            return Err(BlockError::Count(count as u64));
        }
        let wanted = BLOCK_HEADER_BYTES + count * FRAGMENT_BYTES;
        if bytes.len() != wanted {
            return Err(BlockError::Truncated { bytes: bytes.len(), wanted });
        }
        let (fragments, _) = bytes[BLOCK_HEADER_BYTES..].as_chunks::<FRAGMENT_BYTES>();
        let ends = Ends { bounce_bytes: number64(head, 24), target_bytes: number64(head, 32) };
        let block = Self::new(ends, fragments.iter().map(Fragment::decode).collect())?;
        for (said, is) in
            [(number64(head, 16), block.total_bytes), (u64::from(number32(head, 12)), u64::from(block.longest))]
        {
            if said != is {
                return Err(BlockError::Sum { said, is });
            }
        }
        Ok(block.named(number64(head, 40), number32(head, 48), number32(head, 52)))
    }
}

/// Checks that no two fragments write the same byte. Most lists are already in order and need no sorting.
fn check_disjoint(fragments: &[Fragment]) -> Result<(), BlockError> {
    let ordered = |pair: &[Fragment]| pair[0].target + u64::from(pair[0].length) <= pair[1].target;
    if fragments.windows(2).all(ordered) {
        return Ok(());
    }
    // Sorting numbers takes a third of the time of sorting fragments, so offset and index are packed into one number,
    // with the index in the low bits. If an offset is too large for that, whole fragments are sorted.
    const INDEX_BITS: u32 = FRAGMENTS_MAX.ilog2() + 1;
    let sorted: Vec<Fragment> = if fragments.iter().all(|fragment| fragment.target >> (64 - INDEX_BITS) == 0) {
        let mut keys: Vec<u64> =
            (0u64..).zip(fragments).map(|(index, fragment)| fragment.target << INDEX_BITS | index).collect();
        keys.sort_unstable();
        let mask = (1 << INDEX_BITS) - 1;
        keys.iter().map(|key| fragments[usize::try_from(key & mask).expect("an index")]).collect()
    } else {
        let mut sorted = fragments.to_vec();
        sorted.sort_unstable_by_key(|fragment| fragment.target);
        sorted
    };
    match sorted.windows(2).find(|pair| !ordered(pair)) {
        None => Ok(()),
        Some(pair) => Err(BlockError::Overlap { offset: pair[1].target }),
    }
}

fn number32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn number64(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
