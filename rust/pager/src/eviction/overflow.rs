//! Decides how far a window may exceed its budget while none of its pages can be evicted, and reports that it does.

use std::path::Path;

use weft_page_io::page_source::RUN_PAGES_MAX;
use weft_paging::PAGE_BYTES;
use weft_sys::memory_left_for_others;

use crate::window::local_memory::LocalMemory;
use crate::window::window_state::WindowState;

/// An excess of this part of the budget is not reported, nor one of this many pages.
const UNREPORTED_PART: u64 = 32;
const UNREPORTED_PAGES: u64 = 1024;

/// Remembers whether the excess was reported.
#[derive(Default)]
pub(super) struct Overflow {
    has_reported: bool,
}

impl Overflow {
    /// Says once that the budget is exceeded, as soon as that is more than pages in transit explain. `refusal` returns why no
    /// more remote memory is to be had, if that is the cause. Returns how many more pages the window may have before it is said.
    pub fn report(
        &mut self,
        target: &WindowState,
        local: &LocalMemory,
        refusal: impl FnOnce() -> Option<String>,
    ) -> u64 {
        let (limit, used) = (local.budget.limit(), local.budget.used());
        let reported_from = limit + (limit / UNREPORTED_PART).max(UNREPORTED_PAGES);
        if self.has_reported {
            return u64::MAX;
        }
        if used < reported_from {
            // A fault may need the capacity of a whole batch.
            return reported_from - used + u64::from(RUN_PAGES_MAX);
        }
        self.has_reported = true;
        let cause = refusal().unwrap_or_else(|| {
            let cause = match target.counters().evictions_refused.get() {
                0 => {
                    "its pages are locked, pinned or not writable (`mprotect`), or remote memory is slow to respond; \
                     raise the limit, or see `weft status`"
                }
                _ => "a lender does not accept evicted pages; see `weft status`",
            };
            cause.to_owned()
        });
        target.lost().announcer().warn(&format!("the local memory limit is exceeded: {cause}"));
        u64::MAX
    }
}

/// How many more pages the window may have: half of what the machine can spare, so that the kernel need not kill the
/// program.
pub(super) fn allowed_pages() -> u64 {
    memory_left_for_others::memory(Path::new("/")).map_or(0, |memory| memory.spare() / 2 / PAGE_BYTES)
}
