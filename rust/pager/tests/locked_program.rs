//! Windows of a program that locks its memory. The lock covers the whole process, so this is the only test in the file.

mod common;

use common::{Home, PAGE, options, soon, touch, window, write_byte};
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, RegionMode};

const PAGES: u64 = 2 * LOCAL_BYTES_MIN / PAGE as u64;

#[test]
fn program_that_locks_its_memory_sees_the_content() {
    let home = Home::written(PAGES);
    let small = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() };
    let Some(before) = window(&home, RegionMode::Exclusive, &small) else { return };
    (0..PAGES).for_each(|page| write_byte(&before, page, 1));
    // SAFETY: locking memory changes no content.
    if unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE) } != 0 {
        eprintln!("skipped: this process may not lock its memory ({})", std::io::Error::last_os_error());
        return;
    }
    for _ in 0..2 {
        before.forget(0, PAGES * PAGE as u64).expect("locked pages stay");
    }
    before.flush(soon()).expect("flush");
    assert!((0..PAGES).all(|page| home.first_byte(page) == 1));
    drop(before);

    let home = Home::written(PAGES);
    for mode in [RegionMode::Read, RegionMode::Exclusive] {
        let after = window(&home, mode, &small).expect("as before");
        assert!((0..PAGES).all(|page| touch(&after, page) == page), "{mode:?}");
        assert!(after.counters().pages_evicted.get() > 0, "unlocked pages are evicted");
    }
}
