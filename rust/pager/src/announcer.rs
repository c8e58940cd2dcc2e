//! The messages that a pager prints to standard error.
//!
//! Each is one `write`, so that the lines of several threads do not mix, and has no buffer, because the process may be killed
//! right after it.

use std::sync::Mutex;

use weft_sys::lock::MutexExt;

/// The lost pages of a region that are reported for each lender and cause.
const REPORTED_PAGES_MAX: u32 = 8;

/// The causes of a loss in a shared range.
pub(crate) const NO_HOLDER: &str = "no_holder";
pub(crate) const UNANSWERED: &str = "unanswered";
pub(crate) const NO_HUGE_PAGE: &str = "no_huge_page";
pub(crate) const NOT_MEMBER: &str = "not_member";
/// What helps if a member of a range does not respond.
pub(crate) const AWAIT_OR_REMOVE: &str = "Resume that node's pager, or if its machine is gone, run `weft node remove`.";

/// Prints the messages about one window.
#[derive(Debug)]
pub struct Announcer {
    region: String,
    /// How many losses each lender has had for each cause.
    losses: Mutex<Vec<(String, &'static str, u32)>>,
}

impl Announcer {
    pub fn new(region: &str) -> Self {
        Self { region: region.to_owned(), losses: Mutex::default() }
    }

    /// The region's name.
    pub fn region(&self) -> &str {
        &self.region
    }

    /// Prints a warning.
    pub fn warn(&self, what: &str) {
        print(&format!("region {}: {what}", self.region));
    }

    /// Reports a lost page, unless enough were reported for this lender and cause.
    pub fn page_lost(&self, offset: u64, node: &str, code: &'static str, reason: &str) {
        if let Some(line) = self.describe_loss(offset, node, code, reason) {
            print(&line);
        }
    }

    fn describe_loss(&self, offset: u64, node: &str, code: &'static str, reason: &str) -> Option<String> {
        let count = self.count(node, code);
        let reason = reason.trim_end_matches('.');
        let end = if reason.ends_with('?') { "" } else { "." };
        let region = &self.region;
        let remedy = match code {
            "extent_lost" => "Its content is gone: delete the region, create it again and refill it.",
            "stale_generation" => {
                "Another attachment has taken over the region: attach it again when that one is closed."
            }
            "not_inherited" => "Attach the region in this process, or start workers by `spawn` instead of `fork`.",
            "grant_expired" => "The attachment was not renewed: attach the region again.",
            NO_HOLDER => "Its content is gone: stop all pagers of the range, and start them again.",
            NO_HUGE_PAGE => "Raise vm.nr_hugepages, or map the memory without MAP_NORESERVE.",
            UNANSWERED => AWAIT_OR_REMOVE,
            NOT_MEMBER => "Give each pager its own node number, and start this one again.",
            _ => "Check `weft status`, then attach the region again.",
        };
        let more = if count == REPORTED_PAGES_MAX { " Further pages lost in this way are not reported." } else { "" };
        (count <= REPORTED_PAGES_MAX).then(|| {
            format!(
                "page lost: region {region} offset {offset:#x} node {node}: {reason}{end} Touching it raises SIGBUS. {remedy}{more}"
            )
        })
    }

    /// Counts a loss, and returns how many of its kind there are.
    fn count(&self, node: &str, code: &'static str) -> u32 {
        let mut losses = self.losses.lock_unpoisoned();
        if let Some((.., count)) = losses.iter_mut().find(|each| each.0 == node && each.1 == code) {
            *count = count.saturating_add(1);
            return *count;
        }
        losses.push((node.to_owned(), code, 1));
        1
    }
}

/// Prints one message.
pub(crate) fn print(line: &str) {
    // If standard error is closed, there is nowhere to report it.
    let _ = rustix::io::write(rustix::stdio::stderr(), format!("weft: {line}\n").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_says_when_it_stops_reporting() {
        let announcer = Announcer::new("r");
        let node = |page: u64| ["a", "b"][page as usize % 2];
        let lines: Vec<_> = (0..1000)
            .filter_map(|page| announcer.describe_loss(page << 12, node(page), "extent_lost", "gone"))
            .collect();
        assert_eq!(lines.len(), 2 * REPORTED_PAGES_MAX as usize);
        assert_eq!(lines.iter().filter(|line| line.ends_with("are not reported.")).count(), 2);
    }
}
