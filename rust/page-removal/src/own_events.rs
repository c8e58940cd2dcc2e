//! Tells a pager's own changes of memory from the program's, although the kernel reports both alike.
//!
//! An event does not say which thread caused it. So the first report of each of the pager's pages counts as its own, and a
//! second one as the program's. The kernel also repeats a removal if the mapping is split during the call, so a page with a second
//! report must stay where it is: then the program's call drops it, or nothing does.

use std::ops::Range;

use weft_sys::uffd::Message;

/// The ranges of addresses that the pager's own calls have reported.
#[derive(Debug, Default)]
pub struct OwnEvents {
    /// Reported as removed.
    pub removed: Vec<Range<u64>>,
    /// Reported as unmapped.
    pub unmapped: Vec<Range<u64>>,
}

impl OwnEvents {
    /// The messages without these reports, in order.
    pub fn subtract_from(mut self, messages: Vec<Message>) -> Vec<Message> {
        let mut rest = Vec::new();
        for message in messages {
            match message {
                Message::Remove { start, end } => rest.extend(
                    cancel(&mut self.removed, start..end).map(|Range { start, end }| Message::Remove { start, end }),
                ),
                Message::Unmap { start, end } => rest.extend(
                    cancel(&mut self.unmapped, start..end).map(|Range { start, end }| Message::Unmap { start, end }),
                ),
                other => rest.push(other),
            }
        }
        rest
    }
}

/// Removes from `own` what it has in common with `reported`, and returns the rest of that.
fn cancel(own: &mut Vec<Range<u64>>, reported: Range<u64>) -> impl Iterator<Item = Range<u64>> + use<> {
    let without = |ranges: &[Range<u64>], gap: &Range<u64>| -> Vec<Range<u64>> {
        let sides = ranges.iter().flat_map(|one| [one.start..one.end.min(gap.start), one.start.max(gap.end)..one.end]);
        sides.filter(|side| !side.is_empty()).collect()
    };
    let rest = own.iter().fold(vec![reported.clone()], |rest, gap| without(&rest, gap));
    *own = without(own, &reported);
    rest.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_report_of_a_page_is_the_pagers() {
        let remove = |start, end| Message::Remove { start, end };
        let (own, unmap) =
            (|| OwnEvents { removed: vec![2..6, 8..9], unmapped: Vec::new() }, Message::Unmap { start: 2, end: 3 });
        // A range that spans two mappings is reported in two parts.
        assert_eq!(own().subtract_from(vec![remove(2, 4), unmap, remove(4, 6), remove(8, 9)]), [unmap]);
        let programs_first = own().subtract_from(vec![remove(0, 3), remove(2, 6), remove(8, 9)]);
        assert_eq!(programs_first, [remove(0, 2), remove(2, 3)]);
    }
}
