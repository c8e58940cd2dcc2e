//! Private windows whose changed pages are evicted to temporary regions on other nodes.

mod common;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageSink, PageSource};
use weft_page_io::{BlockingReader, Reactor};
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, PrivatePages, PrivateSink, PrivateSource, Readahead};
use weft_sys::memory::{Mapping, Span};
use weft_sys::pagemap::Pagemap;

use common::{Home, PAGE, STRETCH_PAGES, Sink, Source, available, await_that, options, page_of, soon, touch};

const PAGES: u64 = 32768;
/// What may be here, with what may be on its way.
const LOCAL_PAGES_MAX: u64 = LOCAL_BYTES_MIN / PAGE as u64 + 256;

/// A private window over pages with content. Temporary regions are made as the evictor asks for them, at most
/// `regions_max`.
struct Private {
    pager: Pager,
    pages: Arc<PrivatePages>,
    region: Arc<Home>,
    regions: Arc<Mutex<Vec<Arc<Home>>>>,
}

impl Private {
    fn open(regions_max: usize) -> Option<Self> {
        Self::open_with(regions_max, &options())
    }

    fn open_with(regions_max: usize, options: &Options) -> Option<Self> {
        Self::open_over(regions_max, options, |pages| Arc::new(PrivateSource(pages)))
    }

    fn open_over(
        regions_max: usize,
        options: &Options,
        source_of: impl FnOnce(Arc<PrivatePages>) -> Arc<dyn PageSource>,
    ) -> Option<Self> {
        let region = Home::written(PAGES);
        let pages = PrivatePages::new(Arc::new(Source(Arc::clone(&region))), PAGES);
        let small = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options.clone() };
        let source = source_of(Arc::clone(&pages));
        let made = Pager::private("r", PAGES * PAGE as u64, source, PrivateSink(Arc::clone(&pages)), &small);
        let pager = available(made)?;
        let regions = Arc::new(Mutex::new(Vec::new()));
        // Ends when the window is closed.
        thread::spawn({
            let (pages, regions) = (Arc::clone(&pages), Arc::clone(&regions));
            move || {
                while let Some(count) = pages.await_request() {
                    if regions.lock().unwrap().len() == regions_max {
                        pages.refuse_region("the test has no more");
                        continue;
                    }
                    let home = Home::fresh(count);
                    regions.lock().unwrap().push(Arc::clone(&home));
                    pages.add_region(Arc::new(Source(Arc::clone(&home))), Box::new(Sink(home)), count);
                }
            }
        });
        Some(Self { pager, pages, region, regions })
    }

    fn resident(&self) -> u64 {
        let (start, mut bytes) = (self.pager.span().base() as u64, 0);
        let found = |start: u64, end: u64| bytes += end - start;
        let end = start + self.pager.span().len() as u64;
        Pagemap::open().expect("page map").resident(start, end, found).expect("scan");
        bytes / PAGE as u64
    }

    fn write(&self, page: u64, word: u64) {
        page_of(&self.pager, page).copy_from(&word.to_le_bytes());
    }

    /// The sizes of the temporary regions.
    fn regions(&self) -> Vec<u64> {
        self.regions.lock().unwrap().iter().map(|temporary| temporary.len()).collect()
    }

    fn refuse_writes(&self, refuses: bool) {
        self.regions
            .lock()
            .unwrap()
            .iter()
            .for_each(|temporary| temporary.refuses_writes.store(refuses, Ordering::Relaxed));
    }
}

impl Drop for Private {
    fn drop(&mut self) {
        self.pages.close();
    }
}

#[test]
fn changed_pages_are_evicted_and_refault() {
    let Some(private) = Private::open(usize::MAX) else { return };
    for round in 1..3 {
        for page in 0..PAGES {
            assert_eq!(touch(&private.pager, page), page * round, "round {round}");
            private.write(page, page * (round + 1));
            if page % 1024 == 0 {
                assert!(private.resident() <= LOCAL_PAGES_MAX, "{} pages are here", private.resident());
            }
        }
    }
    for page in (0..PAGES).rev() {
        assert_eq!(touch(&private.pager, page), page * 3);
    }
    assert!((0..PAGES).all(|page| private.region.first_byte(page) == page as u8), "the region stays as it was");
    assert_eq!(private.pager.flush(soon()).expect("nothing to do"), 0);
    assert_eq!(private.pager.dirty_bytes().expect("scan"), 0);
    assert_eq!(private.regions().iter().sum::<u64>(), PAGES, "a slot for each page");
}

#[test]
fn scattered_changes_take_little_capacity() {
    let Some(private) = Private::open(usize::MAX) else { return };
    let changed = |page: u64| (page * 7).is_multiple_of(5);
    for page in 0..PAGES {
        assert_eq!(touch(&private.pager, page), page);
        if changed(page) {
            private.write(page, page + 5);
        }
    }
    // Runs of pages from several regions.
    private.pager.prefetch(0, 1 << 20, soon()).expect("prefetch");
    for page in 0..PAGES {
        assert_eq!(touch(&private.pager, page), if changed(page) { page + 5 } else { page });
    }
    assert!(private.resident() <= LOCAL_PAGES_MAX);
    assert_eq!(private.regions().len(), 1, "a fifth of the pages fits the first region");
}

#[test]
fn dropped_pages_show_the_region_again() {
    let Some(private) = Private::open(usize::MAX) else { return };
    (0..PAGES).for_each(|page| private.write(page, 1));
    let part = private.pager.span().part(0, 4096 * PAGE).expect("inside");
    common::discard(&private.pager, part);
    for page in 0..PAGES {
        assert_eq!(touch(&private.pager, page), if page < 4096 { page } else { 1 });
    }
}

#[test]
fn changed_pages_stay_while_there_is_no_temporary_region() {
    let Some(private) = Private::open(0) else { return };
    (0..PAGES).for_each(|page| private.write(page, page + 1));
    assert!(private.resident() > PAGES / 2, "nothing else holds them");
    for page in 0..PAGES {
        assert_eq!(touch(&private.pager, page), page + 1);
    }
    assert!(private.regions().is_empty());
}

#[test]
fn pages_that_bypassed_the_tier_are_compressed_when_capacity_runs_out() {
    // One region holds half of the pages uncompressed. `forget` bypasses the tier, as a scan on a fast link does.
    let options = Options { compresses: true, readahead: Readahead::None, ..options() };
    let Some(private) = Private::open_with(1, &options) else { return };
    let random = |page: u64| (page + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let content = |page: u64| -> Vec<u8> {
        // Pages that do not compress must not keep their neighbours uncompressed.
        let count = if page.is_multiple_of(32) { PAGE as u64 / 8 } else { 100 };
        let words = (0..PAGE as u64 / 8).map(|index| if index < count { random(random(page) ^ index) } else { 0 });
        words.flat_map(u64::to_le_bytes).collect()
    };
    for first in (0..PAGES).step_by(512) {
        (first..first + 512).for_each(|page| page_of(&private.pager, page).copy_from(&content(page)));
        if first < PAGES * 7 / 16 {
            private.pager.forget(first * PAGE as u64, 512 * PAGE as u64).expect("forget");
        }
    }
    await_that(|| private.pager.resident_bytes().expect("counted") <= LOCAL_BYTES_MIN);
    let mut found = vec![0; PAGE];
    for page in 0..PAGES {
        page_of(&private.pager, page).copy_to(&mut found);
        assert!(found == content(page), "page {page}");
    }
}

#[test]
fn page_that_is_dropped_during_its_write_gets_no_slot() {
    let pages = PrivatePages::new(Arc::new(Source(Home::written(PAGES))), PAGES);
    let temporary = Home::fresh(STRETCH_PAGES);
    pages.add_region(Arc::new(Source(Arc::clone(&temporary))), Box::new(Sink(temporary)), STRETCH_PAGES);
    let (source, mut sink) = (PrivateSource(Arc::clone(&pages)), PrivateSink(pages));
    let mut bytes = vec![99; 2 * PAGE];
    sink.expect_write();
    source.dropped(5, 6);
    sink.write_unflushed(&[(5 * PAGE as u64, Span::of_const(&bytes))], soon()).expect("written");
    BlockingReader::new(source.channel()).expect("a reader").read(5, Span::of(&mut bytes), soon()).expect("read");
    assert_eq!([bytes[0], bytes[PAGE]], [5, 99]);
}

#[test]
fn pages_that_a_temporary_region_refuses_stay() {
    let Some(private) = Private::open(usize::MAX) else { return };
    let half = PAGES / 2;
    (0..half).for_each(|page| private.write(page, page + 1));
    private.refuse_writes(true);
    (0..half).for_each(|page| private.write(page, page + 2));
    assert!((0..half).all(|page| touch(&private.pager, page) == page + 2));
    private.refuse_writes(false);
    await_that(|| private.resident() <= LOCAL_PAGES_MAX);
    assert!((0..half).all(|page| touch(&private.pager, page) == page + 2));
}

#[test]
fn forgotten_changes_are_evicted_and_refault() {
    // Pages that are read ahead could arrive after the call.
    let Some(private) = Private::open_with(usize::MAX, &Options { readahead: Readahead::None, ..options() }) else {
        return;
    };
    (0..1000).for_each(|page| private.write(page, page + 1));
    assert!(private.pager.forget(0, PAGES * PAGE as u64).expect("forget") >= 1000 * PAGE as u64);
    assert_eq!(private.resident(), 0);
    assert!((0..1000).all(|page| touch(&private.pager, page) == page + 1));
}

#[test]
fn window_that_is_only_read_needs_no_temporary_region() {
    let Some(private) = Private::open(usize::MAX) else { return };
    assert!((0..PAGES).all(|page| touch(&private.pager, page) == page));
    assert!(private.regions().is_empty());
}

#[test]
fn pages_dropped_while_being_evicted_show_the_region() {
    let Some(private) = Private::open_with(usize::MAX, &Options { readahead: Readahead::None, ..options() }) else {
        return;
    };
    let pages = 0..2048;
    let span = private.pager.span().part(0, pages.end as usize * PAGE).expect("inside");
    let evicted = || private.pager.counters().pages_evicted.get();
    for round in 0..50 {
        pages.clone().for_each(|page| private.write(page, page + 100));
        let before = evicted();
        thread::scope(|scope| {
            let evictor = scope.spawn(|| private.pager.forget(0, span.len() as u64).expect("forget"));
            while evicted() == before && !evictor.is_finished() {
                std::hint::spin_loop();
            }
            common::discard(&private.pager, span);
        });
        await_that(|| private.pager.resident_bytes().expect("counted") == 0);
        assert!(pages.clone().all(|page| touch(&private.pager, page) == page), "round {round}");
    }
}

#[test]
fn request_for_pages_that_lost_their_slots_keeps_to_the_stretches_of_the_region() {
    let pages = PrivatePages::new(Arc::new(Source(Home::written(2 * STRETCH_PAGES))), 2 * STRETCH_PAGES);
    // In a temporary region, these pages may have been in one stretch.
    let first = STRETCH_PAGES - 4;
    let landing = Mapping::anonymous(8 * PAGE, true).expect("landing");
    BlockingReader::new(PrivateSource(pages).channel())
        .expect("reader")
        .read(first, landing.span(), soon())
        .expect("reply");
    for (index, page) in (first..first + 8).enumerate() {
        let mut word = [0; 8];
        landing.span().part(index * PAGE, 8).expect("inside").copy_to(&mut word);
        assert_eq!(u64::from_le_bytes(word), page);
    }
}

/// Once armed, has the pager request pages while it handles the drop of others.
#[derive(Default)]
struct Gate {
    is_armed: AtomicBool,
    is_dropping: AtomicBool,
    begun: AtomicUsize,
    posted: AtomicUsize,
}

struct GatedSource(PrivateSource, Arc<Gate>);
struct GatedChannel(Box<dyn PageChannel>, Arc<Gate>);

impl PageSource for GatedSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(GatedChannel(self.0.channel(), Arc::clone(&self.1)))
    }

    fn home(&self, page: u64) -> Arc<str> {
        self.0.home(page)
    }

    fn dropped(&self, first: u64, end: u64) {
        if self.1.is_armed.load(Ordering::SeqCst) && !self.1.is_dropping.swap(true, Ordering::SeqCst) {
            await_that(|| self.1.posted.load(Ordering::SeqCst) >= 2);
        }
        self.0.dropped(first, end);
    }

    fn run_at(&self, page: u64) -> u32 {
        self.0.run_at(page)
    }
}

impl PageChannel for GatedChannel {
    fn submit(&mut self, read: PageRead) {
        if self.1.is_armed.load(Ordering::SeqCst) {
            self.1.begun.fetch_add(1, Ordering::SeqCst);
            await_that(|| self.1.is_dropping.load(Ordering::SeqCst));
        }
        self.0.submit(read);
        self.1.posted.fetch_add(usize::from(self.1.is_armed.load(Ordering::SeqCst)), Ordering::SeqCst);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        self.0.advance(reactor, done);
    }
}

#[test]
fn changes_requested_while_they_are_dropped_do_not_return() {
    let gate = Arc::new(Gate::default());
    let source_of = |pages| Arc::new(GatedSource(PrivateSource(pages), Arc::clone(&gate))) as Arc<dyn PageSource>;
    let options = Options { readahead: Readahead::None, ..options() };
    let Some(private) = Private::open_over(usize::MAX, &options, source_of) else { return };
    (0..128).for_each(|page| private.write(page, page + 100));
    while private.resident() > 0 {
        private.pager.forget(0, 128 * PAGE as u64).expect("forget");
    }
    gate.is_armed.store(true, Ordering::SeqCst);
    thread::scope(|scope| {
        let prefetch = scope.spawn(|| private.pager.prefetch(0, 128 * PAGE as u64, soon()));
        // The request for the first half has begun. That for the second follows while its pages are dropped.
        await_that(|| gate.begun.load(Ordering::SeqCst) == 1);
        common::discard(&private.pager, private.pager.span().part(64 * PAGE, 64 * PAGE).expect("inside"));
        prefetch.join().expect("no panic").expect("prefetch");
    });
    gate.is_armed.store(false, Ordering::SeqCst);
    for page in 0..128 {
        assert_eq!(touch(&private.pager, page), if page < 64 { page + 100 } else { page });
    }
}
