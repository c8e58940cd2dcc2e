//! Maps an offset in a region to an extent and an offset in it, by arithmetic.
//!
//! A region is a sequence of *bands*. Inside a band, stripes alternate over its extents: with `n` extents, stripe `s`
//! is in extent `(s - first) % n`, as that extent's stripe `(s - first) / n`. If lenders have unequal capacity, there are
//! several bands, each over the lenders that still have some.

/// One band.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Band {
    /// The first stripe of the band, counted in the region.
    pub first_stripe: u64,
    /// The number of stripes.
    pub stripes: u64,
    /// The extents over which its stripes alternate, by their index in the region.
    pub extents: Vec<u32>,
}

/// Where a byte is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The extent's index in the region.
    pub extent: u32,
    /// The byte's offset in the extent.
    pub offset: u64,
    /// How many bytes from this one on are contiguous there, as they are in the region.
    pub contiguous: u64,
}

/// Why a layout is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LayoutError {
    /// A stripe must be a power of two and at least a page.
    StripeSize,
    /// A band has no stripes or no extents.
    EmptyBand,
    /// A band does not begin where the previous one ends, or the region exceeds 64 bits.
    Gap,
    /// An extent appears in two bands, or twice in one.
    RepeatedExtent,
}

impl std::fmt::Display for LayoutError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::StripeSize => "a stripe is a power of two and at least a page",
            Self::EmptyBand => "a band has no stripes or no extents",
            Self::Gap => "a band does not start where the previous one ends",
            Self::RepeatedExtent => "an extent appears twice in the layout",
        })
    }
}

impl std::error::Error for LayoutError {}

/// A valid layout of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    stripe_bytes: u64,
    bands: Vec<Band>,
}

impl Layout {
    /// Checks and keeps `bands`, which must be ascending and without gaps.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn new(stripe_bytes: u64, bands: Vec<Band>) -> Result<Self, LayoutError> {
        if !stripe_bytes.is_power_of_two() || stripe_bytes < crate::PAGE_BYTES {
            return Err(LayoutError::StripeSize);
        }
        let mut next_stripe = 0u64;
        let mut extents: Vec<u32> = Vec::new();
        for band in &bands {
            if band.stripes == 0 || band.extents.is_empty() {
                return Err(LayoutError::EmptyBand);
            }
            if band.first_stripe != next_stripe {
                return Err(LayoutError::Gap);
            }
            next_stripe = next_stripe
                .checked_add(band.stripes)
                .filter(|stripes| stripes.checked_mul(stripe_bytes).is_some())
                .ok_or(LayoutError::Gap)?;
            extents.extend(&band.extents);
        }
        let count = extents.len();
        extents.sort_unstable();
        extents.dedup();
        if extents.len() != count {
            return Err(LayoutError::RepeatedExtent);
        }
        Ok(Self { stripe_bytes, bands })
    }

    /// The size of the region in bytes.
    pub fn bytes(&self) -> u64 {
        self.bands.last().map_or(0, |band| (band.first_stripe + band.stripes) * self.stripe_bytes)
    }

    /// The bands, ascending.
    pub fn bands(&self) -> &[Band] {
        &self.bands
    }

    /// Where the region's byte `offset` is stored; `None` past the end.
    pub fn locate(&self, offset: u64) -> Option<Location> {
        let stripe = offset / self.stripe_bytes;
        let rest = offset % self.stripe_bytes;
        let after = self.bands.partition_point(|band| band.first_stripe <= stripe);
        let band = self.bands[..after].last().filter(|band| stripe - band.first_stripe < band.stripes)?;
        let turn = stripe - band.first_stripe;
        let count = band.extents.len() as u64;
        // With a single extent, the band's stripes are contiguous.
        let stretch_stripes = if count == 1 { band.stripes - turn } else { 1 };
        Some(Location {
            extent: band.extents[(turn % count) as usize],
            offset: turn / count * self.stripe_bytes + rest,
            contiguous: stretch_stripes * self.stripe_bytes - rest,
        })
    }

    /// Where the bytes of extent `index` are in the region: offset in the region, offset in the extent, and length of
    /// each contiguous part, ascending.
    pub fn parts_of(&self, index: u32) -> Vec<(u64, u64, u64)> {
        let found = self.bands.iter().find_map(|band| {
            band.extents.iter().position(|&extent| extent == index).map(|position| (band, position as u64))
        });
        let Some((band, position)) = found else { return Vec::new() };
        let count = band.extents.len() as u64;
        let start = band.first_stripe * self.stripe_bytes;
        if count == 1 {
            return vec![(start, 0, band.stripes * self.stripe_bytes)];
        }
        let turns = (position..band.stripes).step_by(band.extents.len()).zip(0u64..);
        turns
            .map(|(stripe, turn)| (start + stripe * self.stripe_bytes, turn * self.stripe_bytes, self.stripe_bytes))
            .collect()
    }

    /// The size of extent `index` in bytes; `None` if it is not in the layout.
    pub fn extent_bytes(&self, index: u32) -> Option<u64> {
        self.bands.iter().find_map(|band| {
            let position = band.extents.iter().position(|&extent| extent == index)? as u64;
            let count = band.extents.len() as u64;
            Some(band.stripes.saturating_sub(position).div_ceil(count) * self.stripe_bytes)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const STRIPE: u64 = 8192;

    fn layouts() -> impl Strategy<Value = Layout> {
        prop::collection::vec((1u64..9, 1usize..5), 1..4).prop_map(|shapes| {
            let (mut first_stripe, mut next_extent) = (0, 0);
            let mut bands = Vec::new();
            for (stripes, count) in shapes {
                let extents = (next_extent..next_extent + count as u32).collect();
                bands.push(Band { first_stripe, stripes, extents });
                first_stripe += stripes;
                next_extent += count as u32;
            }
            Layout::new(STRIPE, bands).expect("well formed")
        })
    }

    /// The slow way: deals out the stripes one by one and records where each is stored.
    fn dealt(layout: &Layout) -> Vec<(u32, u64)> {
        let mut stripes = Vec::new();
        for band in layout.bands() {
            let mut lengths = vec![0u64; band.extents.len()];
            for stripe in 0..band.stripes {
                let turn = (stripe % band.extents.len() as u64) as usize;
                stripes.push((band.extents[turn], lengths[turn]));
                lengths[turn] += STRIPE;
            }
        }
        stripes
    }

    proptest! {
        #[test]
        fn layout_matches_dealing_out_stripes(layout in layouts(), step in 1u64..5000) {
            let dealt = dealt(&layout);
            prop_assert_eq!(layout.bytes(), dealt.len() as u64 * STRIPE);
            let mut offset = 0;
            while offset < layout.bytes() {
                let (extent, start) = dealt[(offset / STRIPE) as usize];
                let location = layout.locate(offset).expect("inside");
                prop_assert_eq!((location.extent, location.offset), (extent, start + offset % STRIPE));
                offset += step;
            }
            prop_assert_eq!(layout.locate(layout.bytes()), None);
        }

        #[test]
        fn contiguous_bytes_are_contiguous_in_the_extent(layout in layouts(), at in 0u64..1 << 20) {
            let offset = at % layout.bytes();
            let location = layout.locate(offset).expect("inside");
            prop_assert!(location.contiguous > 0);
            let last = layout.locate(offset + location.contiguous - 1).expect("inside");
            prop_assert_eq!((last.extent, last.offset), (location.extent, location.offset + location.contiguous - 1));
        }

        #[test]
        fn parts_of_extents_cover_the_region(layout in layouts()) {
            let mut all = Vec::new();
            for &extent in layout.bands().iter().flat_map(|band| &band.extents) {
                for (offset, within, len) in layout.parts_of(extent) {
                    prop_assert_eq!(layout.locate(offset), Some(Location { extent, offset: within, contiguous: len }));
                    all.push((offset, offset + len));
                }
            }
            all.sort_unstable();
            prop_assert!(all.windows(2).all(|pair| pair[0].1 == pair[1].0), "{all:?}");
            prop_assert_eq!(all.last().map(|part| part.1), Some(layout.bytes()));
        }

        #[test]
        fn extent_size_matches_its_stripes(layout in layouts()) {
            let dealt = dealt(&layout);
            for band in layout.bands() {
                for &extent in &band.extents {
                    let stripes = dealt.iter().filter(|(each, _)| *each == extent).count() as u64;
                    prop_assert_eq!(layout.extent_bytes(extent), Some(stripes * STRIPE));
                }
            }
        }
    }

    #[test]
    fn malformed_layout_is_refused() {
        let band = |first_stripe, stripes, extents: &[u32]| Band { first_stripe, stripes, extents: extents.to_vec() };
        let table = [
            (STRIPE + 1, vec![band(0, 1, &[0])], LayoutError::StripeSize),
            (2048, vec![band(0, 1, &[0])], LayoutError::StripeSize),
            (STRIPE, vec![band(0, 0, &[0])], LayoutError::EmptyBand),
            (STRIPE, vec![band(0, 1, &[])], LayoutError::EmptyBand),
            (STRIPE, vec![band(1, 1, &[0])], LayoutError::Gap),
            (STRIPE, vec![band(0, u64::MAX, &[0])], LayoutError::Gap),
            (STRIPE, vec![band(0, 2, &[0, 0])], LayoutError::RepeatedExtent),
            (STRIPE, vec![band(0, 2, &[0]), band(2, 2, &[1, 0])], LayoutError::RepeatedExtent),
        ];
        for (stripe_bytes, bands, error) in table {
            assert_eq!(Layout::new(stripe_bytes, bands), Err(error));
        }
    }
}
