//! Decides whether pages that leave are worth compressing, or should pass the compressed tier by.
//!
//! A program that walks through far more than fits finds nothing in the tier, and pays for compressing every page. If most
//! pages pass by, those that enter stay longer, so more of them are found (bimodal insertion; Qureshi and others, 2007).

/// Compressing a page costs about a fifth of what finding it saves. So the tier pays while fewer than this many pages leave
/// it unused for each one that comes back.
const UNUSED_PER_RESTORED: u64 = 4;
/// One of so many blocks enters a tier that does not pay, and tells when it would again.
const SAMPLE_BLOCKS: u32 = 8;
/// Pages that must have left unused before any passes by.
const UNUSED_MIN: u64 = 256;
/// Earlier pages count half when this many have left the tier.
const PAGES_MAX: u64 = 4096;

/// Counts how pages left the tier lately.
#[derive(Debug, Default)]
pub struct Admission {
    restored: u64,
    unused: u64,
    blocks: u32,
}

impl Admission {
    /// Pages left the tier: `restored` ones for the window, `unused` ones for their lenders.
    pub fn left(&mut self, restored: u64, unused: u64) {
        let older = if self.restored + self.unused >= PAGES_MAX { 2 } else { 1 };
        self.restored = self.restored / older + restored;
        self.unused = self.unused / older + unused;
    }

    /// Whether the next block may enter a full tier.
    pub fn admits_next(&mut self) -> bool {
        self.blocks = self.blocks.wrapping_add(1);
        self.unused < UNUSED_MIN.max(UNUSED_PER_RESTORED * self.restored) || self.blocks.is_multiple_of(SAMPLE_BLOCKS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_samples_enter_while_few_pages_come_back() {
        let mut admission = Admission::default();
        let mut admitted_after = |restored, unused| {
            (0..200).for_each(|_| admission.left(restored, unused));
            (0..80).filter(|_| admission.admits_next()).count()
        };
        assert_eq!([admitted_after(0, 0), admitted_after(4, 60), admitted_after(32, 32)], [80, 10, 80]);
    }
}
