//! An in-memory home node, and windows onto it.
#![allow(dead_code, reason = "every test file uses a part of this")]

pub mod pinned;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use weft_page_io::page_source::{Completion, PageChannel, PageRead, PageReply, PageSink, PageSource, RUN_PAGES_MAX};
use weft_page_io::{FetchError, Reactor};
use weft_page_removal::EvictionMethod;
use weft_pager::{Options, Pager, PagerError, RegionMode};
use weft_sys::memory::Span;

pub const PAGE: usize = 4096;
/// Pages that are contiguous in one extent of the home node.
pub const STRETCH_PAGES: u64 = 512;

/// A page's content; `None` if it was never written.
type Page = Option<Box<[u8]>>;

/// The home node's pages, and the requests it received.
pub struct Home {
    pages: Mutex<Vec<Page>>,
    /// Requests in the order they were posted: (first page, pages).
    pub asked: Mutex<Vec<(u64, u32)>>,
    /// Replies that begin with one of these pages are delayed.
    stalled: Mutex<Range<u64>>,
    /// While set, a channel blocks its thread when it gets a read, so that a fault loop reads no event either.
    pub blocks: AtomicBool,
    /// While set, channels do not keep their deadlines either.
    pub stuck: AtomicBool,
    /// While set, every request fails at once.
    pub refuses_reads: AtomicBool,
    /// While set, the home node "even" refuses writes.
    pub refuses_writes: AtomicBool,
    pub bytes_sent: AtomicU64,
}

impl Home {
    /// All pages written, each with its number in its first and last eight bytes.
    pub fn written(pages: u64) -> Arc<Self> {
        Self::of((0..pages).map(|page| Some(content(page))).collect())
    }

    /// No page was ever written.
    pub fn fresh(pages: u64) -> Arc<Self> {
        Self::of((0..pages).map(|_| None).collect())
    }

    fn of(pages: Vec<Page>) -> Arc<Self> {
        Arc::new(Self {
            pages: Mutex::new(pages),
            asked: Mutex::default(),
            stalled: Mutex::new(0..0),
            blocks: AtomicBool::new(false),
            stuck: AtomicBool::new(false),
            refuses_reads: AtomicBool::new(false),
            refuses_writes: AtomicBool::new(false),
            bytes_sent: AtomicU64::new(0),
        })
    }

    pub fn len(&self) -> u64 {
        self.pages.lock().unwrap().len() as u64
    }

    pub fn forget(&self, page: u64) {
        self.pages.lock().unwrap()[page as usize] = None;
    }

    pub fn put(&self, page: u64, byte: u8) {
        self.pages.lock().unwrap()[page as usize] = Some(vec![byte; PAGE].into());
    }

    pub fn first_byte(&self, page: u64) -> u8 {
        self.pages.lock().unwrap()[page as usize].as_ref().map_or(0, |bytes| bytes[0])
    }

    pub fn stall(&self, stalled: bool) {
        self.stall_pages(if stalled { 0..u64::MAX } else { 0..0 });
    }

    /// Delays only replies that begin with one of these pages.
    pub fn stall_pages(&self, pages: Range<u64>) {
        *self.stalled.lock().unwrap() = pages;
    }

    pub fn asked(&self) -> Vec<(u64, u32)> {
        self.asked.lock().unwrap().clone()
    }

    /// Waits until this many requests were posted.
    pub fn await_asked(&self, count: usize) {
        await_that(|| self.asked.lock().unwrap().len() >= count);
    }
}

/// A page whose first and last words are its number.
pub fn content(page: u64) -> Box<[u8]> {
    let mut bytes = vec![0u8; PAGE];
    bytes[..8].copy_from_slice(&page.to_le_bytes());
    bytes[PAGE - 8..].copy_from_slice(&page.to_le_bytes());
    bytes.into()
}

/// Waits for a condition; a test that hangs fails here.
pub fn await_that(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(20), "waited too long");
        std::thread::sleep(Duration::from_micros(200));
    }
}

pub struct Source(pub Arc<Home>);

impl PageSource for Source {
    fn channel(&self) -> Box<dyn PageChannel> {
        Box::new(Channel { home: Arc::clone(&self.0), posted: Vec::new() })
    }

    fn home(&self, page: u64) -> Arc<str> {
        if (page / STRETCH_PAGES).is_multiple_of(2) { "even" } else { "odd" }.into()
    }

    fn run_at(&self, page: u64) -> u32 {
        (STRETCH_PAGES - page % STRETCH_PAGES).min(u64::from(RUN_PAGES_MAX)) as u32
    }
}

struct Channel {
    home: Arc<Home>,
    posted: Vec<PageRead>,
}

fn timed_out() -> FetchError {
    FetchError { node: "even".into(), code: "timed_out", detail: "no answer by the deadline".into(), temporary: true }
}

impl Home {
    /// The end of a read; `None` while it is stalled.
    fn reply(self: &Arc<Self>, read: &PageRead) -> Option<Result<PageReply, FetchError>> {
        if self.refuses_reads.load(Ordering::Relaxed) {
            return Some(Err(timed_out()));
        }
        if self.stalled.lock().unwrap().contains(&read.page) {
            return (weft_sys::clock::now() >= read.deadline && !self.stuck.load(Ordering::Relaxed))
                .then(|| Err(timed_out()));
        }
        let mut reply =
            PageReply { pages: read.into, zero_map: 0, bytes: 0, home: Source(Arc::clone(self)).home(read.page) };
        for (index, page) in self.pages.lock().unwrap()[read.page as usize..][..read.count as usize].iter().enumerate()
        {
            // The place of a zero page is undefined, and must not be installed.
            read.into.part(index * PAGE, PAGE).expect("inside").copy_from(page.as_deref().unwrap_or(&[0xEE; PAGE]));
            reply.zero_map |= u64::from(page.is_none()) << index;
            reply.bytes += page.as_ref().map_or(0, |bytes| bytes.len());
        }
        self.bytes_sent.fetch_add(reply.bytes as u64, Ordering::Relaxed);
        Some(Ok(reply))
    }
}

impl PageChannel for Channel {
    fn submit(&mut self, read: PageRead) {
        let PageRead { page, count, .. } = read;
        assert!(count >= 1 && count <= Source(Arc::clone(&self.home)).run_at(page), "{count} pages at {page}");
        self.home.asked.lock().unwrap().push((page, count));
        await_that(|| !self.home.blocks.load(Ordering::Relaxed));
        self.posted.push(read);
    }

    fn advance(&mut self, reactor: &mut Reactor, done: &mut Vec<Completion>) {
        self.posted.retain(|read| self.home.reply(read).map(|result| done.push((read.id, result))).is_none());
        if !self.posted.is_empty() {
            reactor.wake_at(reactor.now() + Duration::from_millis(1));
        }
    }
}

/// Writes pages back to the same home node.
pub struct Sink(pub Arc<Home>);

impl PageSink for Sink {
    fn write(&mut self, writes: &[(u64, Span)], _deadline: Instant) -> Result<(), Vec<FetchError>> {
        let mut refused = false;
        for (offset, span) in writes {
            assert!(offset.is_multiple_of(PAGE as u64) && span.len().is_multiple_of(PAGE));
            let mut bytes = vec![0u8; span.len()];
            span.copy_to(&mut bytes);
            let mut pages = self.0.pages.lock().unwrap();
            for (page, bytes) in (offset / PAGE as u64..).zip(bytes.as_chunks::<PAGE>().0) {
                let is_even = Source(Arc::clone(&self.0)).home(page).as_ref() == "even";
                if is_even && self.0.refuses_writes.load(Ordering::Relaxed) {
                    refused = true;
                } else {
                    pages[page as usize] = Some(bytes[..].into());
                }
            }
        }
        let gone = || FetchError { node: "even".into(), code: "disconnected", detail: "gone".into(), temporary: true };
        if refused { Err(vec![gone()]) } else { Ok(()) }
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, _deadline: Instant) -> Result<(), Vec<FetchError>> {
        Ok(())
    }
}

pub fn soon() -> Instant {
    Instant::now() + Duration::from_secs(10)
}

/// A window onto all of `home`; prints the reason and returns `None` if that is not possible here.
pub fn window(home: &Arc<Home>, mode: RegionMode, options: &Options) -> Option<Pager> {
    let sink = (mode == RegionMode::Exclusive).then(|| Box::new(Sink(Arc::clone(home))) as Box<dyn PageSink>);
    let bytes = home.len() * PAGE as u64;
    available(Pager::region("r-test", bytes, mode, Arc::new(Source(Arc::clone(home))), sink, &[], options))
}

/// `None`, after printing the reason, where pages are served by signals. The program cannot remap, protect or pin them there.
pub fn userfaultfd() -> Option<()> {
    weft_sys::skipped_tests::or_skip(weft_sys::uffd::Uffd::supported()).map(drop)
}

/// Drops pages. With a userfaultfd, this is the `madvise` that a program would call.
pub fn discard(pager: &Pager, pages: Span) {
    pager.discard(pages.base() as u64 - pager.span().base() as u64, pages.len() as u64).expect("discard");
}

/// Prints the reason and returns `None` if windows are not possible here.
pub fn available(made: Result<Pager, PagerError>) -> Option<Pager> {
    match made {
        Ok(pager) => Some(pager),
        Err(error @ (PagerError::NoPrivilege { .. } | PagerError::NotSupported { .. })) => {
            weft_sys::skipped_tests::or_skip(Err(error))
        }
        Err(error) => panic!("{error}"),
    }
}

/// Whether pages are moved here, and the kernel tracks writes. Otherwise they are copied, and compared by checksum.
pub fn moves_pages() -> bool {
    EvictionMethod::of_this_machine() == EvictionMethod::Move
}

/// Pages that are evicted go straight to their home node.
pub fn options() -> Options {
    Options { threads: 2, compresses: false, ..Options::default() }
}

/// One page of the window.
pub fn page_of(pager: &Pager, page: u64) -> Span {
    pager.span().part(page as usize * PAGE, PAGE).expect("inside")
}

/// Reads a page and returns its first word.
pub fn touch(pager: &Pager, page: u64) -> u64 {
    let mut word = [0u8; 8];
    page_of(pager, page).copy_to(&mut word);
    // The read must happen even if its result is not used.
    u64::from_le_bytes(std::hint::black_box(word))
}

/// Begins to touch a page in a thread of its own, and returns that thread when it waits for the page.
pub fn begin_to_touch(pager: &Arc<Pager>, page: u64) -> JoinHandle<u64> {
    let pager = Arc::clone(pager);
    begin(move || touch(&pager, page))
}

/// Begins something in a thread of its own, and returns that thread when it sleeps.
pub fn begin<T: Send + 'static>(what: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let (sender, receiver) = mpsc::channel();
    let thread = std::thread::spawn(move || {
        sender.send(rustix::thread::gettid()).expect("the caller waits");
        what()
    });
    let stat = format!("/proc/self/task/{}/stat", receiver.recv().expect("it runs"));
    // The state follows the name, which is in parentheses.
    let sleeps = |stat: String| stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with(['S', 'D']));
    await_that(|| std::fs::read_to_string(&stat).is_ok_and(sleeps));
    thread
}

/// Writes the first byte of a page.
pub fn write_byte(pager: &Pager, page: u64, byte: u8) {
    page_of(pager, page).copy_from(&[byte]);
}

/// Runs the test `name` of this binary again in a child process, which learns its role from the environment. Returns
/// its exit status and standard error.
pub fn child(name: &str) -> (std::process::ExitStatus, String) {
    let output = std::process::Command::new(std::env::current_exe().expect("own path"))
        .args(["--exact", name, "--nocapture", "--test-threads=1"])
        .env("WEFT_PAGER_TEST_CHILD", "1")
        .output()
        .expect("child");
    (output.status, String::from_utf8_lossy(&output.stderr).into_owned())
}

pub fn is_child() -> bool {
    std::env::var_os("WEFT_PAGER_TEST_CHILD").is_some()
}
