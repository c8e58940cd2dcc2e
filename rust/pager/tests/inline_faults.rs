//! Faults that are served in the thread that touches the page.

mod common;

use common::*;
use weft_pager::{LocalBudget, Options, Pager, PagerError, RegionMode};

fn inline() -> Options {
    Options { inline_faults: true, ..options() }
}

#[test]
fn many_threads_touch_pages_in_any_order() {
    const PAGES: u64 = 4096;
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Read, &inline()) else { return };
    std::thread::scope(|scope| {
        for thread in 0..16 {
            let pager = &pager;
            scope.spawn(move || {
                for step in 0..PAGES {
                    let page = if thread % 2 == 0 { step } else { (step * 2011 + thread) % PAGES };
                    assert_eq!(touch(pager, page), page);
                }
            });
        }
    });
    assert!(pager.statistics().remote_faults > 0);
    let scan = home.asked().iter().filter(|(_, count)| *count == 64).count();
    assert!(scan > 0, "walks are read ahead");
}

#[test]
fn evicted_pages_refault() {
    const PAGES: u64 = 8192;
    let home = Home::written(PAGES);
    let options = Options { local: LocalBudget::Bytes(8 << 20), ..inline() };
    let Some(pager) = window(&home, RegionMode::Read, &options) else { return };
    for page in (0..PAGES).chain((0..PAGES).rev()) {
        assert_eq!(touch(&pager, page), page);
    }
    assert!(pager.counters().pages_evicted.get() > PAGES);
}

#[test]
fn several_windows_are_served_and_closed() {
    let home = Home::written(64);
    for _ in 0..70 {
        let (Some(one), Some(other)) =
            (window(&home, RegionMode::Read, &inline()), window(&home, RegionMode::Read, &inline()))
        else {
            return;
        };
        assert_eq!((touch(&one, 7), touch(&other, 9)), (7, 9));
        one.close(soon()).expect("close");
        assert_eq!(touch(&other, 11), 11);
    }
}

#[test]
fn only_reading_windows_are_served_inline() {
    let home = Home::written(64);
    let source = std::sync::Arc::new(Source(home));
    let made = Pager::region("r", 64 * PAGE as u64, RegionMode::Private, source, None, &[], &inline());
    assert!(matches!(made, Err(PagerError::BadArgument { .. })));
}

#[test]
fn system_calls_do_not_wait_for_missing_pages() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &inline()) else { return };
    assert!(!pager.serves_system_calls());
    let mut read = [0; 8];
    pager.read(5 * PAGE as u64, &mut read, soon()).expect("calls of the pager fetch them");
    assert_eq!(u64::from_le_bytes(read), 5);
}
