//! Windows whose changes stay their own: changed pages that do not fit here are stored on lenders, apart from the
//! region.

pub(crate) mod fetching;
pub(crate) mod packed_slots;
pub(crate) mod repacking;
pub(crate) mod sink;
pub(crate) mod slots;
pub(crate) mod source;
pub(crate) mod space_on_lenders;
pub(crate) mod storing;
