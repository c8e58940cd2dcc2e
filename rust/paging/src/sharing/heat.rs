//! Counts each page's remote faults and changes of owner at one member, and keeps track of the hottest pages.

use super::page_table::PageTable;

/// How many pages are reported.
pub const HOT_PAGES_MAX: usize = 16;

/// What one member has seen of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotPage {
    /// The page.
    pub page: u64,
    /// The faults that needed another member's copy.
    pub remote_faults: u32,
    /// How often this member took the page from another owner.
    pub owner_changes: u32,
    /// The owner when the member last knew it.
    pub owner: Option<u32>,
}

pub struct Heat {
    /// Remote faults and changes of owner.
    counts: PageTable<(u32, u32)>,
    /// Descending by faults. Counts only grow, so a page can enter only when it is counted.
    hottest: Vec<HotPage>,
}

impl Heat {
    pub fn new() -> Self {
        Self { counts: PageTable::new(), hottest: Vec::new() }
    }

    pub fn hottest(&self) -> &[HotPage] {
        &self.hottest
    }

    /// Counts a remote fault, after which `owner` owns the page.
    pub fn count(&mut self, page: u64, owner: u32, has_changed: bool) {
        let counts = self.counts.entry(page);
        *counts = (counts.0.saturating_add(1), counts.1.saturating_add(has_changed.into()));
        let hot = HotPage { page, remote_faults: counts.0, owner_changes: counts.1, owner: Some(owner) };
        self.hottest.retain(|other| other.page != page);
        self.hottest.insert(self.hottest.partition_point(|other| other.remote_faults >= hot.remote_faults), hot);
        self.hottest.truncate(HOT_PAGES_MAX);
    }

    /// Another member has taken the page.
    pub fn forget_owner(&mut self, page: u64) {
        self.hottest.iter_mut().filter(|hot| hot.page == page).for_each(|hot| hot.owner = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_that_gets_hot_late_keeps_its_earlier_faults() {
        let mut heat = Heat::new();
        (0..2).for_each(|_| (0..100).for_each(|page| heat.count(page, 1, false)));
        heat.count(99, 0, true);
        assert_eq!(heat.hottest().len(), HOT_PAGES_MAX);
        assert_eq!(heat.hottest()[0], HotPage { page: 99, remote_faults: 3, owner_changes: 1, owner: Some(0) });
    }
}
