//! Copies all pages that a forked child still lacks into it, because its parent is about to exit.

use std::io;
use std::time::Duration;

use weft_paging::faults::Memory;
use weft_paging::readahead::Run;
use weft_sys::clock;

use crate::FetchError;
use crate::blocking_reader::BlockingReader;
use crate::children::child_faults::ChildFaults;

/// Once failed reads have taken so many deadlines, the remaining remote pages are given up. Otherwise a lender that is down would
/// delay the exit by one deadline for each of its pages.
const FAILED_DEADLINES_MAX: u32 = 2;

/// Pages that cannot be read within `deadline` raise SIGBUS.
///
/// # Errors
/// The kernel's.
pub(super) fn copy_missing_pages(
    faults: &mut ChildFaults,
    mut reader: BlockingReader,
    deadline: Duration,
) -> io::Result<()> {
    // After a run has failed, its pages are read one by one: it may span several lenders.
    let (mut next, mut singles_until) = (0, 0);
    let (mut failed_for, mut last_error) = (Duration::ZERO, None::<FetchError>);
    while let Some(first) =
        faults.child.memory.next_page(next).filter(|_| !faults.is_gone() && !faults.has_unmarked_loss)
    {
        let run = Run { first, count: faults.run_at(first).min(if first < singles_until { 1 } else { u32::MAX }) };
        next = first + u64::from(run.count.max(1));
        let began = clock::now();
        if run.count == 0 {
            faults.restore_run(Run { first, count: 1 })?;
        } else if failed_for > deadline * FAILED_DEADLINES_MAX {
            run.pages().for_each(|page| faults.give_up(page, last_error.as_ref()));
        } else if let Err(error) = reader.read(first, faults.scratch(run), began + deadline) {
            match run.count {
                1 => faults.give_up(first, Some(&error)),
                _ => (next, singles_until) = (first, next),
            }
            (failed_for, last_error) = (failed_for + clock::since(began), Some(error));
        } else {
            faults.install_run(run, faults.scratch(run))?;
        }
    }
    Ok(())
}
