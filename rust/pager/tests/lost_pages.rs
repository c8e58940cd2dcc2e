//! Pages that their home node does not return.

mod common;

use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_pager::{Options, Pager, PagerError, Readahead, RegionMode};
use weft_paging::directory::{Owner, PageDirectory};
use weft_sys::memory::Mapping;

use common::*;

const DEADLINE: Duration = Duration::from_millis(300);

fn short() -> Options {
    Options { fault_deadline: DEADLINE, readahead: Readahead::None, ..options() }
}

/// Touches a page in a way that returns an error instead of raising SIGBUS: by a system call, if those are served.
/// Returns whether the page was present.
fn try_touch(pager: &Pager, page: u64) -> bool {
    if !pager.serves_system_calls() {
        weft_sys::guarded_copy::enable();
        return page_of(pager, page).try_copy_to(&mut [0; 8]).is_ok();
    }
    let (read_end, write_end) = std::io::pipe().expect("pipe");
    let span = page_of(pager, page);
    // SAFETY: the page is mapped; the kernel returns EFAULT or EHWPOISON if it cannot be read.
    let written = unsafe { libc::write(std::os::fd::AsRawFd::as_raw_fd(&write_end), span.base().cast(), 8) };
    drop(read_end);
    written == 8
}

/// Touches each of these pages in a thread of its own. All of them must turn out to be lost.
fn lose_at_once(pager: &Pager, pages: std::ops::Range<u64>) {
    std::thread::scope(|scope| {
        let threads: Vec<_> = pages.map(|page| scope.spawn(move || try_touch(pager, page))).collect();
        assert!(threads.into_iter().all(|thread| !thread.join().expect("no panic")));
    });
}

#[test]
fn missed_deadline_logs_and_raises_sigbus() {
    let name = "missed_deadline_logs_and_raises_sigbus";
    if is_child() {
        let home = Home::written(64);
        let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
        home.stall(true);
        touch(&pager, 5);
        unreachable!("the touch never returns");
    }
    let Some(_) = window(&Home::written(1), RegionMode::Read, &short()) else { return };
    let start = Instant::now();
    let (status, stderr) = child(name);
    assert_eq!(status.signal(), Some(libc::SIGBUS), "{status:?}: {stderr}");
    assert!(start.elapsed() < DEADLINE + Duration::from_secs(3));
    let line = stderr.lines().find(|line| line.starts_with("weft: page lost:")).expect("the line");
    assert!(line.contains("region r-test offset 0x5000 node even: no answer by the deadline. "), "{line}");
}

#[test]
fn reading_a_lost_page_fails_until_recovery() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
    home.stall(true);
    assert!(!try_touch(&pager, 5));
    let at_once = || Instant::now() + Duration::from_millis(20);
    for result in [
        pager.prefetch(5 * PAGE as u64, 1, at_once()).map(drop),
        pager.read(4 * PAGE as u64, &mut [0; 2 * PAGE], at_once()),
    ] {
        let Err(PagerError::Unavailable(lost)) = result else { panic!("{result:?}") };
        assert_eq!((lost.region.as_str(), lost.code, lost.temporary), ("r-test", "timed_out", true));
    }
    assert_eq!(pager.counters().pages_lost.get(), 1);

    home.stall(false);
    pager.prefetch(0, 64 * PAGE as u64, soon()).expect("whole again");
    assert_eq!(touch(&pager, 5), 5);
}

#[test]
fn whole_page_write_recovers_a_lost_page() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Exclusive, &short()) else { return };
    home.stall(true);
    assert!(!try_touch(&pager, 5));
    let at_once = Instant::now() + Duration::from_millis(20);
    assert!(matches!(pager.write(5 * PAGE as u64 + 1, &[1], at_once), Err(PagerError::Unavailable(_))));
    home.stall(false);
    // A lost page was never written here, even if the scan reports it as written.
    assert_eq!(pager.flush(soon()).expect("flush"), 0);
    assert_eq!(home.first_byte(5), 5);
    pager.write(5 * PAGE as u64, &[6; PAGE], soon()).expect("write");
    assert_eq!(touch(&pager, 5).to_le_bytes(), [6; 8]);
    assert_eq!(pager.flush(soon()).expect("flush"), PAGE as u64);
    assert_eq!(home.first_byte(5), 6);
}

#[test]
fn failed_read_does_not_lose_the_page() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
    home.stall(true);
    let start = Instant::now();
    let result = pager.prefetch(0, 64 * PAGE as u64, Instant::now() + Duration::from_millis(50));
    assert!(matches!(result, Err(PagerError::Unavailable(_))), "{result:?}");
    assert!(start.elapsed() < Duration::from_secs(2));
    home.stall(false);
    assert_eq!(touch(&pager, 0), 0);
    pager.prefetch(0, 64 * PAGE as u64, soon()).expect("prefetch");
    assert_eq!(pager.counters().pages_lost.get(), 0);
}

#[test]
fn all_waiting_threads_end_at_one_deadline() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
    home.stall(true);
    let start = Instant::now();
    lose_at_once(&pager, 0..10);
    assert!(start.elapsed() < 3 * DEADLINE, "{:?}", start.elapsed());
    assert_eq!(pager.counters().pages_lost.get(), 10);
}

#[test]
fn slow_read_ahead_does_not_delay_other_faults() {
    let home = Home::written(64);
    let options = Options { threads: 1, fault_deadline: Duration::from_secs(5), ..options() };
    let Some(pager) = window(&home, RegionMode::Read, &options) else { return };
    (0..3).for_each(|page| assert_eq!(touch(&pager, page), page));
    // Pages 6..14 are in flight by now, or parked.
    home.stall(true);
    std::thread::scope(|scope| {
        let toucher = scope.spawn(|| touch(&pager, 50));
        home.await_asked(4);
        std::thread::sleep(Duration::from_millis(300));
        home.stall(false);
        assert_eq!(toucher.join().expect("no panic"), 50);
    });
    for page in 0..64 {
        assert_eq!(touch(&pager, page), page);
    }
}

#[test]
fn faults_end_even_if_the_channel_misses_its_deadline() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
    home.stuck.store(true, Ordering::Relaxed);
    home.stall(true);
    let start = Instant::now();
    lose_at_once(&pager, 0..3);
    assert!(start.elapsed() < DEADLINE + Duration::from_secs(2), "{:?}", start.elapsed());
    assert_eq!(pager.counters().watchdog_rescues.get(), 3);

    // The replies come, too late.
    home.stuck.store(false, Ordering::Relaxed);
    home.stall(false);
    assert_eq!(touch(&pager, 40), 40);
    await_that(|| try_touch(&pager, 0));
    pager.read(0, &mut [0; 8], soon()).expect("its home answers again, and was asked again");
}

#[test]
fn remote_page_without_source_is_lost() {
    let memory = Mapping::anonymous(4 * PAGE, true).expect("mapping");
    let directory = Arc::new(PageDirectory::new(4));
    directory.set_owner(2, Owner::Remote(1));
    let Some(pager) = available(Pager::claim("guest", memory.span(), directory, None, &short())) else { return };
    assert_eq!(touch(&pager, 1), 0);
    assert!(!try_touch(&pager, 2));
}

#[test]
fn home_error_names_the_node() {
    let error = FetchError { node: "n".into(), code: "extent_lost", detail: "it is gone".into(), temporary: false };
    assert_eq!(error.to_string(), "node n: it is gone (extent_lost)");
}

#[test]
fn recovered_page_is_flushed() {
    let home = Home::written(64);
    home.forget(6);
    let scanning = Options { fault_deadline: DEADLINE, ..options() };
    let Some(pager) = window(&home, RegionMode::Exclusive, &scanning) else { return };
    home.stall(true);
    assert!(!try_touch(&pager, 5));
    assert!(!try_touch(&pager, 6));
    home.stall(false);
    // The scan continues after them. Read-ahead, and the requests for lost pages, fetch them.
    for page in (0..4).chain(7..20) {
        assert_eq!(touch(&pager, page), page);
    }
    await_that(|| [5, 6].into_iter().all(|page| try_touch(&pager, page)));
    assert_eq!([5, 6].map(|page| touch(&pager, page)), [5, 0]);
    assert_eq!(pager.flush(soon()).expect("flush"), 0);
    [5, 6].into_iter().for_each(|page| write_byte(&pager, page, 250));
    assert_eq!(pager.flush(soon()).expect("flush"), 2 * PAGE as u64);
    assert_eq!([5, 6].map(|page| home.first_byte(page)), [250; 2]);
}

#[test]
fn lost_page_is_fetched_again_after_recovery() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Read, &short()) else { return };
    home.stall(true);
    [5, 9].into_iter().for_each(|page| assert!(!try_touch(&pager, page)));
    home.stall(false);
    assert_eq!(touch(&pager, 40), 40);
    await_that(|| try_touch(&pager, 5) && try_touch(&pager, 9));
}

#[test]
fn recovery_of_lost_pages_forgets_no_fault() {
    const LOST: u64 = 5;
    const SLOW: u64 = STRETCH_PAGES + 100;
    let home = Home::written(3 * STRETCH_PAGES);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 1, ..options() }) else { return };
    let pager = Arc::new(pager);
    home.refuses_reads.store(true, Ordering::Relaxed);
    assert!(!try_touch(&pager, LOST));
    home.refuses_reads.store(false, Ordering::Relaxed);

    // The last touch of this scan requests pages of the next stretch, whose node also has the lost page.
    let last = 2 * STRETCH_PAGES - 1;
    (last - 2..last).for_each(|page| assert_eq!(touch(&pager, page), page));
    home.stall_pages(STRETCH_PAGES..2 * STRETCH_PAGES);
    let scan = begin_to_touch(&pager, last);
    let slow = begin_to_touch(&pager, SLOW);
    home.stall_pages(SLOW..SLOW + 1);
    // These pages arrive first. Their node answers again, so the lost page is requested again.
    await_that(|| home.asked().iter().filter(|(first, _)| *first == LOST).count() == 2);
    home.stall(false);
    await_that(|| scan.is_finished() && slow.is_finished());
    assert_eq!((scan.join().expect("no panic"), slow.join().expect("no panic")), (last, SLOW));
}
