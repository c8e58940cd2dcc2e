//! Resolving faults.

mod common;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_page_io::page_source::{PageChannel, PageSource};
use weft_pager::{Options, Pager, PagerError, Readahead, RegionMode};
use weft_paging::directory::{Owner, PageDirectory};
use weft_paging::touch_order;
use weft_sys::memory::Mapping;

use common::*;

#[test]
fn touched_page_is_fetched_from_its_home() {
    let home = Home::written(1024);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    assert_eq!(touch(&pager, 700), 700);
    assert_eq!(home.asked(), [(700, 1)]);
    let statistics = pager.statistics();
    assert_eq!((statistics.local_faults, statistics.remote_faults), (0, 1));
}

#[test]
fn unwritten_page_is_zero_without_payload() {
    let home = Home::fresh(64);
    let Some(pager) = window(&home, RegionMode::Private, &options()) else { return };
    assert_eq!(touch(&pager, 5), 0);
    write_byte(&pager, 6, 9);
    assert_eq!(touch(&pager, 6), 9);
    assert_eq!(home.bytes_sent.load(std::sync::atomic::Ordering::Relaxed), 0);
    assert_eq!(pager.counters().pages_zero.get(), 2);
}

#[test]
fn read_ahead_doubles_on_scans_only() {
    let home = Home::written(1024);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 1, ..options() }) else { return };
    assert_eq!(touch(&pager, 900), 900);
    for page in 100..400 {
        assert_eq!(touch(&pager, page), page);
    }
    let asked = home.asked();
    assert_eq!(asked[..8], [(900, 1), (100, 1), (101, 1), (102, 4), (106, 8), (114, 16), (130, 32), (162, 64)]);
    assert!(pager.statistics().remote_faults < 20, "{:?}", pager.statistics().remote_faults);
}

#[test]
fn read_ahead_follows_backward_and_strided_scans() {
    let home = Home::written(4096);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 1, ..options() }) else { return };
    for page in (0..512).rev() {
        assert_eq!(touch(&pager, page), page);
    }
    assert_eq!(home.asked()[..4], [(511, 1), (510, 1), (509, 1), (501, 8)]);
    assert!(pager.statistics().remote_faults < 20, "{:?}", pager.statistics().remote_faults);

    home.asked.lock().unwrap().clear();
    for page in (1024..4096).step_by(16) {
        assert_eq!(touch(&pager, page), page);
    }
    assert_eq!(home.asked(), (1024..4096).step_by(16).map(|page| (page, 1)).collect::<Vec<_>>());
    assert!(pager.statistics().remote_faults < 50, "{:?}", pager.statistics().remote_faults);
}

#[test]
fn block_with_many_faults_is_fetched_whichever_page_comes_last() {
    let home = Home::written(4096);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 1, ..options() }) else { return };
    for (block, last) in [(3, 0), (20, 27), (41, 63)] {
        for page in [40, 9, 55, 21, 48, last].map(|index| block * 64 + index) {
            assert_eq!(touch(&pager, page), page);
        }
        let is_asked =
            |page| home.asked().iter().any(|&(first, count)| (first..first + u64::from(count)).contains(&page));
        await_that(|| (block * 64..(block + 1) * 64).all(is_asked));
    }
}

#[test]
fn second_run_fetches_ahead_in_the_order_of_the_first() {
    let home = Home::written(4096);
    let visit = |options: &Options| {
        let pager = window(&home, RegionMode::Read, options)?;
        for step in 0..1000 {
            let page = step * 2011 % 4096;
            assert_eq!(touch(&pager, page), page);
        }
        Some((pager.touch_order(), pager.statistics().remote_faults))
    };
    let Some((order, faults)) = visit(&Options { threads: 1, readahead: Readahead::None, ..options() }) else { return };
    assert_eq!(faults, 1000);
    let order = touch_order::parse(&order).expect("an order");
    let recorded = Options { threads: 1, readahead: Readahead::Recorded(order.into()), ..options() };
    let (again, faults) = visit(&recorded).expect("a window");
    assert!(faults < 200, "{faults} faults");
    // The last page is recorded after its touch has gone on.
    assert!(touch_order::parse(&again).expect("an order").len() >= 999, "the third run has an order too");
}

#[test]
fn read_ahead_survives_slow_scans_and_thread_changes() {
    const PAGES: u64 = 8192;
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 4, ..options() }) else { return };
    for page in 0..PAGES {
        if page % 1024 == 512 {
            // Longer than pages requested ahead stay parked.
            std::thread::sleep(Duration::from_millis(70));
        }
        assert_eq!(touch(&pager, page), page);
    }
    let asked = home.asked();
    let few = asked.iter().filter(|&&(first, count)| first > 256 && count < 64 && first + u64::from(count) != PAGES);
    assert!(few.clone().count() < 4, "batches of {:?}", few.collect::<Vec<_>>());
}

#[test]
fn read_ahead_stops_at_window_and_extent_ends() {
    let home = Home::written(STRETCH_PAGES + 20);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    for page in STRETCH_PAGES - 40..STRETCH_PAGES + 20 {
        assert_eq!(touch(&pager, page), page);
    }
    for (first, count) in home.asked() {
        let last = first + u64::from(count) - 1;
        assert!(last < home.len() && first / STRETCH_PAGES == last / STRETCH_PAGES, "{count} at {first}");
    }
}

#[test]
fn untouched_read_ahead_is_installed_when_idle() {
    let home = Home::written(256);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    (0..3).for_each(|page| assert_eq!(touch(&pager, page), page));
    // Pages 0, 1, 2..6 were fetched on demand, and 6..14 ahead.
    await_that(|| pager.counters().pages_installed.get() == 14);
    assert_eq!(touch(&pager, 13), 13);
    assert_eq!(pager.statistics().remote_faults, 3);
}

#[test]
fn concurrent_faults_share_one_fetch() {
    let home = Home::written(64);
    let options = Options { threads: 4, readahead: Readahead::None, ..options() };
    let Some(pager) = window(&home, RegionMode::Read, &options) else { return };
    home.stall(true);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8).map(|_| scope.spawn(|| touch(&pager, 7))).collect();
        await_that(|| pager.counters().faults_coalesced.get() == 7);
        home.stall(false);
        threads.into_iter().for_each(|thread| assert_eq!(thread.join().expect("no panic"), 7));
    });
    assert_eq!(home.asked(), [(7, 1)]);
}

#[test]
fn every_waiting_thread_has_its_read_in_flight() {
    let home = Home::written(1024);
    let options =
        Options { threads: 1, readahead: Readahead::None, fault_deadline: Duration::from_secs(60), ..options() };
    let Some(pager) = window(&home, RegionMode::Read, &options).map(Arc::new) else { return };
    home.stall_pages(0..STRETCH_PAGES);
    let threads: Vec<_> = (0..200).map(|page| begin_to_touch(&pager, page)).collect();
    home.await_asked(200);
    // The other lender's pages do not wait for them.
    (STRETCH_PAGES..1024).for_each(|page| assert_eq!(touch(&pager, page), page));
    assert!(threads.iter().all(|thread| !thread.is_finished()));
    home.stall(false);
    assert!(threads.into_iter().map(|thread| thread.join().expect("no panic")).eq(0..200));
}

#[test]
fn reads_in_flight_stay_within_the_transport_buffers() {
    let home = Home::written(1024);
    let (buffer_bytes, fault_deadline) = (1 << 20, Duration::from_secs(60));
    let options = Options { threads: 1, readahead: Readahead::None, buffer_bytes, fault_deadline, ..options() };
    let Some(pager) = window(&home, RegionMode::Read, &options).map(Arc::new) else { return };
    home.stall(true);
    let threads: Vec<_> = (0..300).map(|page| begin_to_touch(&pager, page)).collect();
    home.await_asked(256);
    assert_eq!(home.asked().len(), 256);
    home.stall(false);
    assert!(threads.into_iter().map(|thread| thread.join().expect("no panic")).eq(0..300));
}

#[test]
fn concurrent_scans_each_get_batches() {
    const EACH: u64 = 1024;
    let home = Home::written(32 * EACH);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    let turns = std::sync::Barrier::new(32);
    std::thread::scope(|scope| {
        for thread in 0..32 {
            let (pager, turns) = (&pager, &turns);
            scope.spawn(move || {
                for page in thread * EACH..(thread + 1) * EACH {
                    assert_eq!(touch(pager, page), page);
                    if page % 64 == 0 || page % EACH < 8 {
                        turns.wait();
                    }
                }
            });
        }
    });
    assert!(pager.statistics().remote_faults < 32 * EACH / 8, "{}", pager.statistics().remote_faults);
}

#[test]
fn many_threads_read_correct_pages() {
    let home = Home::written(2048);
    let Some(pager) = window(&home, RegionMode::Read, &Options { threads: 3, ..options() }) else { return };
    std::thread::scope(|scope| {
        for thread in 0..6u64 {
            let pager = &pager;
            scope.spawn(move || {
                for step in 0..2048u64 {
                    let page = if thread % 2 == 0 { step } else { (step * 977 + thread * 31) % 2048 };
                    assert_eq!(touch(pager, page), page);
                    let mut tail = [0u8; 8];
                    page_of(pager, page).part(PAGE - 8, 8).expect("inside").copy_to(&mut tail);
                    assert_eq!(u64::from_le_bytes(tail), page);
                }
            });
        }
    });
}

#[test]
fn claimed_window_mixes_local_and_remote_pages() {
    let home = Home::written(64);
    let memory = Mapping::anonymous(64 * PAGE, true).expect("mapping");
    let directory = Arc::new(PageDirectory::new(64));
    directory.set_owner(9, Owner::Remote(1));
    let source = Arc::new(Source(Arc::clone(&home)));
    let made = Pager::claim("guest", memory.span(), Arc::clone(&directory), Some(source), &options());
    let Some(pager) = available(made) else { return };
    write_byte(&pager, 3, 1);
    assert_eq!((touch(&pager, 3), touch(&pager, 4), touch(&pager, 9)), (1, 0, 9));
    assert_eq!(directory.get_owner(3), Owner::Local);
    assert_eq!(directory.get_owner(9), Owner::Remote(1));
    assert_eq!((directory.get_owner(5), directory.page_count()), (Owner::Unknown, 3));
    let statistics = pager.statistics();
    assert_eq!((statistics.local_faults, statistics.remote_faults), (2, 1));
    assert!((statistics.remote_miss_ratio() - 1.0 / 3.0).abs() < 1e-9);
}

/// Makes a page local as soon as the pager asks how many pages to fetch with it.
struct ClaimingSource {
    source: Source,
    directory: Arc<PageDirectory>,
    claimed: u64,
}

impl PageSource for ClaimingSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        self.source.channel()
    }

    fn home(&self, page: u64) -> Arc<str> {
        self.source.home(page)
    }

    fn run_at(&self, page: u64) -> u32 {
        if page == self.claimed {
            self.directory.set_owner(page, Owner::Local);
            self.source.0.refuses_reads.store(true, Ordering::Relaxed);
        }
        self.source.run_at(page)
    }
}

#[test]
fn page_that_becomes_local_during_its_fault_is_zero() {
    let home = Home::written(8);
    let memory = Mapping::anonymous(8 * PAGE, true).expect("mapping");
    let directory = Arc::new(PageDirectory::new(8));
    (0..3).for_each(|page| directory.set_owner(page, Owner::Remote(1)));
    let source = ClaimingSource { source: Source(home), directory: Arc::clone(&directory), claimed: 2 };
    let Some(pager) = available(Pager::claim("guest", memory.span(), directory, Some(Arc::new(source)), &options()))
    else {
        return;
    };
    // The third touch of a scan is the first to be fetched with others.
    assert_eq!([0, 1, 2].map(|page| touch(&pager, page)), [0, 1, 0]);
}

#[test]
fn prefetched_pages_do_not_fault() {
    let home = Home::written(3 * STRETCH_PAGES);
    home.forget(17);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    assert_eq!(touch(&pager, 600), 600);
    pager.prefetch(0, home.len() * PAGE as u64, soon()).expect("prefetch");
    for page in 0..home.len() {
        assert_eq!(touch(&pager, page), if page == 17 { 0 } else { page });
    }
    assert_eq!(pager.statistics().remote_faults, 1);
    let asked = home.asked();
    assert!(asked[1].0 < STRETCH_PAGES && asked[2].0 >= STRETCH_PAGES, "dealt over the homes: {:?}", &asked[..4]);
}

#[test]
fn whole_page_writes_need_no_fetch() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Private, &options()) else { return };
    let mut bytes = vec![0u8; 2 * PAGE];
    pager.read(10 * PAGE as u64 + 8, &mut bytes, soon()).expect("read");
    assert_eq!(bytes[PAGE - 16..PAGE - 8], 10u64.to_le_bytes());
    assert_eq!(bytes[PAGE - 8..PAGE], 11u64.to_le_bytes());
    let asked = home.asked().len();

    pager.write(20 * PAGE as u64, &vec![7u8; 3 * PAGE], soon()).expect("write whole pages");
    assert_eq!(home.asked().len(), asked);
    pager.write(21 * PAGE as u64 - 4, &[8u8; 8], soon()).expect("write over what is there");
    pager.write(30 * PAGE as u64 + 100, &[9u8; 8], soon()).expect("write a part");
    assert_eq!(home.asked()[asked..], [(30, 1)]);
    assert_eq!(touch(&pager, 21).to_le_bytes(), [8, 8, 8, 8, 7, 7, 7, 7]);
    assert_eq!(touch(&pager, 30), 30);
}

#[test]
fn write_source_may_be_missing_window_pages() {
    let home = Home::written(64);
    let Some(pager) = window(&home, RegionMode::Private, &options()) else { return };
    let source = page_of(&pager, 40);
    // SAFETY: the page stays mapped for the whole test and is not written.
    let borrowed = unsafe { std::slice::from_raw_parts(source.base(), PAGE) };
    pager.write(0, borrowed, soon()).expect("write");
    assert_eq!(touch(&pager, 0), 40);
}

#[test]
fn out_of_range_and_read_only_writes_are_refused() {
    let home = Home::written(4);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    let end = 4 * PAGE as u64;
    assert!(matches!(pager.prefetch(end, 1, soon()), Err(PagerError::OutOfRange { .. })));
    assert!(matches!(pager.read(u64::MAX, &mut [0; 2], soon()), Err(PagerError::OutOfRange { .. })));
    assert!(matches!(pager.write(0, &[1], soon()), Err(PagerError::ReadOnly)));
    assert!(pager.prefetch(end, 0, soon()).is_ok());
}

#[test]
fn idle_window_uses_no_cpu() {
    let home = Home::written(64);
    let options = Options { fault_deadline: Duration::from_millis(100), ..options() };
    let Some(pager) = window(&home, RegionMode::Read, &options) else { return };
    (0..8).for_each(|page| assert_eq!(touch(&pager, page), page));
    // Once the readahead is installed, no thread of the window wakes any more.
    let switches = || {
        let tasks = std::fs::read_dir("/proc/self/task").expect("procfs");
        let mut count = 0u64;
        for task in tasks.flatten() {
            let status = std::fs::read_to_string(task.path().join("status")).unwrap_or_default();
            if status.lines().any(|line| line.starts_with("Name:\tweft-")) {
                let line = status.lines().find(|line| line.starts_with("voluntary_ctxt_switches"));
                count += line.and_then(|line| line.rsplit('\t').next()?.parse::<u64>().ok()).unwrap_or(0);
            }
        }
        count
    };
    let start = Instant::now();
    let mut before = switches();
    loop {
        std::thread::sleep(Duration::from_millis(50));
        let now = switches();
        if now == before {
            break;
        }
        before = now;
        assert!(start.elapsed() < Duration::from_secs(20), "the pager's threads keep waking");
    }
}
