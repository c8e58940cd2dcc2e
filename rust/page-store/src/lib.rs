//! Stores evicted pages, for the pager of regions and for that of jobs.
//!
//! ```text
//!  evicted page ──► BlockCompressor ──► Tier ──► SectorBuffer ──► Write ──► Regions ──► Read
//!        └── if it is not admitted ──────────────────────────────────▲
//! ```
//!
//! The [`Tier`] holds compressed pages in local memory. Private pages go on to temporary [`Regions`], in
//! [sectors](weft_paging::sectors), and their [slots](weft_paging::slots) say where. Each pager has its own page tables and
//! threads.

mod encoding;
mod read;
mod reader;
mod regions;
mod size_classes;
mod tier;
mod tier_policy;
mod tier_share;
mod write;

pub use encoding::{Admission, BlockCompressor, checksum, expand};
pub use read::{Checksums, Read};
pub use reader::Reader;
pub use regions::{Region, RegionWriter, Regions};
pub use tier::{Entry, Index, Tier, slot_of};
pub use tier_policy::{RemoteCapacity, TierPolicy};
pub use write::{SectorBuffer, Write};
