//! Windows that are larger than their budget of local memory.

mod common;

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use weft_page_io::FetchError;
use weft_page_io::page_source::PageSink;
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, PagerError, RegionMode};
use weft_sys::memory::{Mapping, Span};
use weft_sys::pagemap::Pagemap;
use weft_sys::socket;
use weft_sys::uffd::{Features, Uffd};

use common::{Home, PAGE, Source, available, await_that, options, page_of, soon, touch, window, write_byte};

const PAGES: u64 = 8192;
const LOCAL_PAGES: u64 = LOCAL_BYTES_MIN / PAGE as u64;

fn small() -> Options {
    Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() }
}

fn with_and_without_tier(test: impl Fn(Options)) {
    [false, true]
        .into_iter()
        .for_each(|compresses| test(Options { compresses, always_compresses: compresses, ..small() }));
}

fn resident(pager: &Pager) -> u64 {
    let (start, mut bytes) = (pager.span().base() as u64, 0);
    let found = |start: u64, end: u64| bytes += end - start;
    Pagemap::open().expect("page map").resident(start, start + pager.span().len() as u64, found).expect("scan");
    bytes / PAGE as u64
}

/// The memory of `pages` from that of `first` on.
fn span_of(first: Span, pages: u64) -> Span {
    // SAFETY: the caller knows that the window has them.
    unsafe { Span::from_raw(first.base(), pages as usize * PAGE) }
}

fn write_word(pager: &Pager, page: u64, word: u64) {
    page_of(pager, page).copy_from(&word.to_le_bytes());
}

#[test]
fn read_window_stays_within_its_budget() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Read, &small()) else { return };
    for round in 0..3 {
        for page in 0..PAGES {
            assert_eq!(touch(&pager, page), page, "round {round}");
            if page % 512 == 0 {
                assert!(resident(&pager) <= LOCAL_PAGES + 256, "{} pages are here", resident(&pager));
            }
        }
    }
    assert!(pager.counters().pages_evicted.get() > 2 * PAGES);
}

#[test]
fn written_pages_survive_eviction() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    for page in 0..PAGES {
        write_word(&pager, page, page + 1);
    }
    assert!(resident(&pager) <= LOCAL_PAGES + 256, "{} pages are here", resident(&pager));
    assert_eq!(pager.dirty_bytes().expect("scan"), PAGES * PAGE as u64);
    for page in (0..PAGES).rev() {
        assert_eq!(touch(&pager, page), page + 1);
    }
    pager.flush(soon()).expect("flush");
    assert_eq!(pager.dirty_bytes().expect("scan"), 0);
    drop(pager);
    let Some(pager) = window(&home, RegionMode::Read, &options()) else { return };
    for page in 0..PAGES {
        assert_eq!(touch(&pager, page), page + 1);
    }
}

#[test]
fn unchanged_pages_are_not_sent() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    for page in 0..PAGES {
        assert_eq!(touch(&pager, page), page);
        if page % 8 == 0 {
            write_byte(&pager, page, 1);
        }
    }
    pager.flush(soon()).expect("flush");
    let sent = pager.counters().bytes_evicted.get() + pager.counters().bytes_flushed.get();
    // A page that was copied back while it was being evicted counts as written.
    let again = pager.counters().pages_brought_back.get();
    assert!(sent / PAGE as u64 <= PAGES / 8 + again, "{} pages were sent", sent / PAGE as u64);
    assert!((0..PAGES).step_by(8).all(|page| home.first_byte(page) == 1));
}

/// Locks the first pages of a window, as they arrive.
fn lock(pager: &Pager, pages: u64) {
    let first = page_of(pager, 0).base().cast();
    // SAFETY: the range is mapped; locking it changes no content.
    let result = unsafe { libc::mlock2(first, pages as usize * PAGE, libc::MLOCK_ONFAULT) };
    assert_eq!(result, 0, "{}", std::io::Error::last_os_error());
}

#[test]
fn window_that_changes_all_pages_can_be_partly_locked() {
    const LOCKED: u64 = 1024;
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    for round in 0..4 {
        if round == 3 {
            lock(&pager, LOCKED);
        }
        for page in 0..PAGES {
            assert_eq!(touch(&pager, page), round, "page {page}");
            write_word(&pager, page, round + 1);
        }
    }
    pager.flush(soon()).expect("flush");
    assert!((0..PAGES).all(|page| home.first_byte(page) == 4));
}

/// Hands pages to a pipe without copying them. The pipe reads their memory when it is read itself.
fn splice(pages: Span, into: &impl AsRawFd) {
    let part = libc::iovec { iov_base: pages.base().cast(), iov_len: pages.len() };
    // SAFETY: the range is mapped, and the kernel only reads it.
    let given = unsafe { libc::vmsplice(into.as_raw_fd(), &raw const part, 1, 0) };
    assert_eq!(given, pages.len() as isize, "{}", std::io::Error::last_os_error());
}

#[test]
fn pages_in_a_pipe_keep_their_content_when_they_are_evicted() {
    with_and_without_tier(|small| {
        const SPLICED: u64 = 16;
        let home = Home::fresh(PAGES);
        let Some(pager) = window(&home, RegionMode::Exclusive, &small) else { return };
        (0..PAGES).for_each(|page| write_word(&pager, page, page + 1));
        let (mut reader, writer) = std::io::pipe().expect("a pipe");
        assert_eq!(touch(&pager, SPLICED), SPLICED + 1);
        let first = page_of(&pager, 0);
        if !pager.serves_system_calls() {
            // Nothing is evicted until the pipe has them.
            pager.set_local(LocalBudget::Whole).expect("budget");
            await_that(|| {
                pager.prefetch(0, SPLICED * PAGE as u64, soon()).is_ok() && span_of(first, SPLICED).fault_in().is_ok()
            });
        }
        // The kernel fetches those that are missing.
        splice(span_of(first, SPLICED), &writer);
        pager.set_local(small.local).expect("budget");
        for _ in 0..2 {
            assert!((SPLICED..PAGES).all(|page| touch(&pager, page) == page + 1));
        }
        let mut bytes = vec![0; SPLICED as usize * PAGE];
        reader.read_exact(&mut bytes).expect("it is all there");
        let words =
            bytes.as_chunks::<PAGE>().0.iter().map(|page| u64::from_le_bytes(page[..8].try_into().expect("eight")));
        assert_eq!(words.collect::<Vec<_>>(), (1..=SPLICED).collect::<Vec<_>>());
    });
}

#[test]
fn budget_can_change_while_the_window_is_in_use() {
    let home = Home::fresh(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    (0..PAGES).for_each(|page| write_word(&pager, page, page + 1));
    assert_eq!(resident(&pager), PAGES);
    pager.set_local(LocalBudget::Bytes(LOCAL_BYTES_MIN)).expect("a budget");
    await_that(|| resident(&pager) <= LOCAL_PAGES);
    assert_eq!(pager.budget_bytes(), LOCAL_BYTES_MIN);
    // What the home nodes had before a flush must not pass for what they have after it.
    for round in 2..5 {
        (0..PAGES).for_each(|page| write_word(&pager, page, page + round));
        if round == 3 {
            pager.set_local(LocalBudget::Whole).expect("all of it");
        }
        pager.flush(soon()).expect("flush");
        if round == 3 {
            pager.set_local(LocalBudget::Bytes(LOCAL_BYTES_MIN)).expect("a budget");
        }
        assert!((0..PAGES).all(|page| touch(&pager, page) == page + round));
    }
    let refused = pager.set_local(LocalBudget::Bytes(1)).expect_err("too small");
    assert!(matches!(refused, PagerError::BadArgument { .. }));
}

/// Two ends of a connection over loopback.
fn connected() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let sender = TcpStream::connect(listener.local_addr().expect("bound")).expect("connect");
    sender.set_nodelay(true).expect("no delay");
    (sender, listener.accept().expect("accept").0)
}

fn receive_all(receiver: &TcpStream, into: Span) {
    let mut done = 0;
    while done < into.len() {
        let rest = into.part(done, into.len() - done).expect("inside");
        done += socket::receive(receiver, &[rest], socket::Wait::Yes).expect("receive");
    }
}

/// Set `WEFT_EVICTION_ROUNDS` for a longer run.
#[test]
fn no_update_is_lost_under_eviction() {
    with_and_without_tier(|small| {
        const WRITERS: u64 = 3;
        let rounds = std::env::var("WEFT_EVICTION_ROUNDS").map_or(3, |rounds| rounds.parse().expect("a number"));
        let home = Home::fresh(PAGES / 2);
        let Some(pager) = window(&home, RegionMode::Exclusive, &small) else { return };
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let pager = &pager;
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| {
                    scope.spawn(move || {
                        // Each writer counts in a word of its own on every page, in an order of its own. The first has the
                        // kernel write, if its faults are served: it receives the new count into the window.
                        let (mut sender, receiver) = connected();
                        for round in 0..rounds {
                            for step in 0..PAGES / 2 {
                                let page = (step * (2 * writer + 1) * 641 + writer * 97) % (PAGES / 2);
                                let word = page_of(pager, page).part(8 * writer as usize, 8).expect("inside");
                                let mut count = [0; 8];
                                word.copy_to(&mut count);
                                assert_eq!(u64::from_le_bytes(count), round, "writer {writer}, page {page}");
                                let count = (round + 1).to_le_bytes();
                                if writer == 0 && pager.serves_system_calls() {
                                    sender.write_all(&count).expect("send");
                                    receive_all(&receiver, word);
                                } else {
                                    word.copy_from(&count);
                                }
                            }
                        }
                    })
                })
                .collect();
            // Flushes send the same pages as the evictor.
            let flusher = scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    pager.flush(soon()).expect("flush");
                }
            });
            let results: Vec<_> = writers.into_iter().map(|writer| writer.join()).collect();
            done.store(true, Ordering::Relaxed);
            flusher.join().expect("flusher");
            results.into_iter().for_each(|result| result.expect("no update is lost"));
        });
        pager.flush(soon()).expect("flush");
        println!("{} pages were evicted", pager.counters().pages_evicted.get());
        assert!((0..PAGES / 2).all(|page| home.first_byte(page) == rounds as u8));
    });
}

#[test]
fn flush_sends_whole_pages_whatever_the_budget() {
    let home = Home::fresh(PAGES);
    // An eighth of it is no whole number of pages.
    let odd = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN + 3 * PAGE as u64), ..options() };
    let Some(pager) = window(&home, RegionMode::Exclusive, &odd) else { return };
    for page in 0..PAGES {
        write_word(&pager, page, page + 1);
    }
    pager.flush(soon()).expect("flush");
    assert!((0..PAGES).all(|page| home.first_byte(page) == (page + 1) as u8));
}

/// Why pages are moved out in one step: a copy that is taken before the page is dropped misses what is written between.
/// With this budget, blocks that were touched again may be due to be evicted again at once.
#[test]
fn pages_that_are_evicted_again_at_once_keep_their_updates() {
    let pages = 24_576;
    let home = Home::fresh(pages);
    let enough_to_compare = Options { local: LocalBudget::Bytes(64 << 20), ..options() };
    let Some(pager) = window(&home, RegionMode::Exclusive, &enough_to_compare) else { return };
    let rounds = 16;
    for round in 0..rounds {
        // From both ends to the middle, as a sort does.
        for step in 0..pages {
            let page = if step % 2 == 0 { step / 2 } else { pages - 1 - step / 2 };
            assert_eq!(touch(&pager, page), round, "page {page}");
            write_word(&pager, page, round + 1);
        }
    }
}

#[test]
fn copying_before_dropping_loses_updates() {
    let Some(uffd) = weft_sys::skipped_tests::or_skip(Uffd::open(Features::NONE)) else { return };
    let window = Mapping::anonymous(PAGE, true).expect("window");
    let copy = Mapping::anonymous(PAGE, true).expect("copy");
    uffd.register(window.span(), false).expect("register");
    uffd.copy(window.base() as u64, copy.span(), false).expect("first content");
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let (window, done) = (window.span(), &done);
        let writer = scope.spawn(move || {
            let mut written = 0u64;
            while !done.load(Ordering::Relaxed) {
                let mut count = [0; 8];
                window.copy_to(&mut count);
                if u64::from_le_bytes(count) != written {
                    return true;
                }
                written += 1;
                window.copy_from(&written.to_le_bytes());
                // Without this, an optimized build takes the next count for the one it has just written.
                fence(Ordering::SeqCst);
            }
            false
        });
        let start = Instant::now();
        while !writer.is_finished() && start.elapsed() < Duration::from_secs(20) {
            let mut content = [0; PAGE];
            window.copy_to(&mut content);
            copy.span().copy_from(&content);
            window.discard().expect("drop");
            uffd.copy(window.base() as u64, copy.span(), false).expect("put back");
        }
        done.store(true, Ordering::Relaxed);
        assert!(writer.join().expect("no panic"), "no update was lost");
    });
}

#[test]
fn refused_pages_stay_and_are_evicted_later() {
    with_and_without_tier(|small| {
        let home = Home::fresh(PAGES);
        home.refuses_writes.store(true, Ordering::Relaxed);
        let Some(pager) = window(&home, RegionMode::Exclusive, &small) else { return };
        for page in 0..PAGES {
            write_word(&pager, page, page + 1);
        }
        let error = pager.flush(soon()).expect_err("half of the pages were refused");
        assert!(matches!(error, PagerError::NotFlushed { .. }), "{error}");
        home.refuses_writes.store(false, Ordering::Relaxed);
        await_that(|| resident(&pager) <= LOCAL_PAGES);
        for page in 0..PAGES {
            assert_eq!(touch(&pager, page), page + 1);
        }
        pager.flush(soon()).expect("flush");
        assert!((0..PAGES).all(|page| home.first_byte(page) == (page + 1) as u8));
    });
}

/// Refuses every page, after the program has changed the memory that it came from.
struct RefusingSink {
    window: Arc<OnceLock<Span>>,
    change: fn(Span) -> libc::c_int,
}

impl PageSink for RefusingSink {
    fn write(&mut self, _writes: &[(u64, Span)], _deadline: Instant) -> Result<(), Vec<FetchError>> {
        assert_eq!((self.change)(*self.window.get().expect("a window")), 0, "{}", std::io::Error::last_os_error());
        let gone = |node: &str| FetchError { node: node.into(), code: "gone", detail: "gone".into(), temporary: true };
        Err(vec![gone("even"), gone("odd")])
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

#[test]
fn refused_pages_return_to_memory_that_cannot_take_moved_ones() {
    let Some(()) = common::userfaultfd() else { return };
    // SAFETY: both only change what may be done with the range.
    let locks = |span: Span| unsafe { libc::mlock2(span.base().cast(), span.len(), libc::MLOCK_ONFAULT) };
    // SAFETY: as above.
    let protects = |span: Span| unsafe { libc::mprotect(span.base().cast(), span.len(), libc::PROT_READ) };
    for change in [locks, protects] {
        let (home, window) = (Home::fresh(64), Arc::new(OnceLock::new()));
        let sink = Some(Box::new(RefusingSink { window: Arc::clone(&window), change }) as Box<dyn PageSink>);
        let (source, bytes) = (Arc::new(Source(home)), 64 * PAGE as u64);
        let made = Pager::region("r-test", bytes, RegionMode::Exclusive, source, sink, &[], &options());
        let Some(pager) = available(made) else { return };
        window.set(pager.span()).expect("once");
        (0..64).for_each(|page| write_word(&pager, page, page + 1));
        assert_eq!(pager.forget(0, bytes).expect("refused pages stay"), 0);
        assert!((0..64).all(|page| touch(&pager, page) == page + 1));
    }
}

#[test]
fn window_with_locked_pages_stays_within_its_budget() {
    with_and_without_tier(|small| {
        let home = Home::written(PAGES);
        let Some(pager) = window(&home, RegionMode::Read, &small) else { return };
        lock(&pager, 64);
        for _ in 0..2 {
            assert!((0..PAGES).all(|page| touch(&pager, page) == page));
        }
        await_that(|| resident(&pager) <= LOCAL_PAGES);
    });
}

#[test]
fn window_made_read_only_stays_within_its_budget() {
    with_and_without_tier(|small| {
        let home = Home::written(PAGES);
        let Some(pager) = window(&home, RegionMode::Exclusive, &small) else { return };
        (0..PAGES).for_each(|page| write_byte(&pager, page, 1));
        pager.flush(soon()).expect("flush");
        pager.make_read_only().expect("permissions");
        for _ in 0..2 {
            assert!((0..PAGES).all(|page| touch(&pager, page) & 0xff == 1));
        }
        await_that(|| resident(&pager) <= LOCAL_PAGES);
    });
}

#[test]
fn private_window_keeps_its_writes() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Private, &small()) else { return };
    for page in 0..PAGES {
        assert_eq!(touch(&pager, page), page);
        if page % 16 == 0 {
            write_word(&pager, page, page + 7);
        }
    }
    // Where only changed pages are left to evict, the budget is exceeded for a moment.
    await_that(|| resident(&pager) <= LOCAL_PAGES + 256);
    for page in 0..PAGES {
        assert_eq!(touch(&pager, page), if page % 16 == 0 { page + 7 } else { page });
    }
}

#[test]
fn calls_may_exceed_the_budget() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &small()) else { return };
    let mut all = vec![0; PAGES as usize * PAGE];
    pager.read(0, &mut all, soon()).expect("read");
    assert!((0..PAGES).all(|page| all[page as usize * PAGE..][..8] == page.to_le_bytes()));
    all.fill(9);
    pager.write(0, &all, soon()).expect("write");
    assert!(pager.prefetch(0, all.len() as u64, soon()).expect("prefetch") < all.len() as u64);
    pager.flush(soon()).expect("flush");
    assert!((0..PAGES).all(|page| home.first_byte(page) == 9));
}

#[test]
fn tiny_budget_is_refused() {
    let home = Arc::clone(&Home::fresh(PAGES));
    let tiny = Options { local: LocalBudget::Bytes(4096), ..options() };
    let made =
        Pager::region("r", PAGES * PAGE as u64, RegionMode::Read, Arc::new(common::Source(home)), None, &[], &tiny);
    assert!(matches!(made, Err(PagerError::BadArgument { .. })));
}

#[test]
fn forgotten_pages_are_evicted_and_refault() {
    let home = Home::written(PAGES);
    let Some(pager) = window(&home, RegionMode::Exclusive, &options()) else { return };
    for page in 0..1000 {
        write_byte(&pager, page, 5);
    }
    let range = 100 * PAGE as u64 + 1..900 * PAGE as u64 - 1;
    let evicted = pager.forget(range.start, range.end - range.start).expect("forget");
    assert_eq!(evicted / PAGE as u64, 798);
    assert!((100..900).all(|page| page == 100 || page == 899 || home.first_byte(page) == 5));
    assert!((0..1000).all(|page| touch(&pager, page) as u8 == 5));
    pager.flush(soon()).expect("flush");
    assert!((0..1000).all(|page| home.first_byte(page) == 5));
}
