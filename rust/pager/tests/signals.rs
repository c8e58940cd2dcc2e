//! What is particular to paging without userfaultfd. The other files test it with `WEFT_HIDE_KERNEL_FEATURES=userfaultfd`.

mod common;

use std::fs::OpenOptions;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use common::pinned::Pinned;
use common::*;
use weft_pager::{LOCAL_BYTES_MIN, LocalBudget, Options, Pager, Readahead, RegionMode};
use weft_paging::directory::{Owner, PageDirectory};
use weft_sys::memory::{Mapping, Span};
use weft_sys::skipped_tests::skip;

/// More runs than fit the default `vm.max_map_count`.
const SCATTERED_PAGES: u64 = 36_000;

/// Runs `body` in a process without userfaultfd, which must be killed by `signal` or else succeed. Returns its standard error.
fn in_child(signal: Option<i32>, body: impl FnOnce()) -> String {
    if is_child() {
        body();
        std::process::exit(0);
    }
    let output = Command::new(std::env::current_exe().expect("own path"))
        .args(["--exact", std::thread::current().name().expect("the test's name"), "--nocapture"])
        .envs([("WEFT_PAGER_TEST_CHILD", "1"), ("WEFT_HIDE_KERNEL_FEATURES", "userfaultfd")])
        .output()
        .expect("child");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    eprint!("{errors}");
    assert_eq!((output.status.signal(), output.status.success()), (signal, signal.is_none()));
    errors
}

fn single_pages() -> Options {
    Options { readahead: Readahead::None, ..options() }
}

fn exclusive(home: &Arc<Home>) -> Pager {
    window(home, RegionMode::Exclusive, &single_pages()).expect("a window")
}

fn is_readable_by_kernel(span: Span) -> bool {
    span.fault_in().is_ok()
}

fn assert_mappings_to_spare() {
    let limit: usize = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap().trim().parse().unwrap();
    let count = std::fs::read_to_string("/proc/self/maps").unwrap().lines().count();
    assert!(count < limit * 6 / 10, "{count} of {limit} mappings");
}

#[test]
fn racing_threads_lose_no_increment_under_eviction() {
    const PAGES: u64 = 4096;
    const STEPS: u64 = 3000;
    in_child(None, || {
        let options = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() };
        let pager = window(&Home::written(PAGES), RegionMode::Exclusive, &options).expect("a window");
        // SAFETY: the word is aligned, and only used atomically.
        let counter = |page| unsafe { AtomicU64::from_ptr(page_of(&pager, page).base().add(PAGE - 8).cast()) };
        let (pager, is_over) = (&pager, AtomicBool::new(false));
        let hot = std::thread::scope(|scope| {
            let hot = scope.spawn(|| {
                (0..).take_while(|_| !is_over.load(Ordering::Relaxed)).fold(0, |count, step| {
                    counter(step % 64).fetch_add(1, Ordering::Relaxed);
                    count + 1
                })
            });
            let threads = [1, 3, 1021, 2039].map(|stride| {
                scope.spawn(move || {
                    for step in 0..STEPS {
                        counter(step * stride % PAGES).fetch_add(1, Ordering::Relaxed);
                        if step % 32 == 0 {
                            pager.forget(0, 64 * PAGE as u64).expect("forget");
                        }
                    }
                })
            });
            let ended = threads.map(|thread| thread.join().is_ok());
            is_over.store(true, Ordering::Relaxed);
            assert_eq!(ended, [true; 4]);
            hot.join().expect("no panic")
        });
        let sum: u64 = (0..PAGES).map(|page| counter(page).load(Ordering::Relaxed) - page).sum();
        assert_eq!(sum, 4 * STEPS + hot);
        assert!(pager.counters().pages_evicted.get() > PAGES / 2);
    });
}

#[test]
fn scattered_pages_of_several_windows_stay_resident_within_the_limit_on_mappings() {
    in_child(None, || {
        let homes = [(); 3].map(|()| Home::fresh(2 * SCATTERED_PAGES / 3));
        let pagers = homes.each_ref().map(exclusive);
        for (home, pager) in homes.iter().zip(&pagers) {
            (0..home.len()).step_by(2).for_each(|page| pager.write(page * PAGE as u64, &[7; PAGE], soon()).unwrap());
            // The other windows hide their pages in their own threads, at the latest with a fault.
            pagers.iter().for_each(|other| {
                assert_eq!((other.discard(PAGE as u64, PAGE as u64).is_ok(), touch(other, 1)), (true, 0))
            });
            assert_mappings_to_spare();
        }
        let asked = homes[0].asked();
        assert!((0..homes[0].len()).step_by(200).all(|page| touch(&pagers[0], page) as u8 == 7));
        pagers[0].prefetch(10 * PAGE as u64, 1, soon()).expect("prefetch");
        assert!(is_readable_by_kernel(page_of(&pagers[0], 10)));
        assert_eq!(homes[0].asked(), asked);
        assert_eq!(pagers[0].flush(soon()).expect("flush"), SCATTERED_PAGES / 3 * PAGE as u64);
    });
}

#[test]
fn scattered_claimed_pages_keep_their_content_and_outlive_the_pager() {
    in_child(None, || {
        let memory = Mapping::anonymous(2 * SCATTERED_PAGES as usize * PAGE, true).expect("mapping");
        memory.span().keep_small().expect("advice");
        let pages = || (0..2 * SCATTERED_PAGES).step_by(2);
        pages().for_each(|page| memory.span().part(page as usize * PAGE, PAGE).unwrap().copy_from(&page.to_le_bytes()));
        let directory = Arc::new(PageDirectory::new(2 * SCATTERED_PAGES));
        let pager = Pager::claim("guest", memory.span(), directory, None, &options()).expect("a pager");
        assert_mappings_to_spare();
        assert!(pages().step_by(100).all(|page| touch(&pager, page) == page));
        pager.close(soon()).expect("close");
        assert!(pages().all(|page| (touch(&pager, page), touch(&pager, page + 1)) == (page, 0)));
    });
}

#[test]
fn claimed_memory_may_be_private_or_shared() {
    in_child(None, || {
        for sharing in [libc::MAP_PRIVATE, libc::MAP_SHARED] {
            let (rights, flags) = (libc::PROT_READ | libc::PROT_WRITE, sharing | libc::MAP_ANONYMOUS);
            // SAFETY: a new mapping, which is never unmapped.
            let span = unsafe {
                Span::from_raw(libc::mmap(std::ptr::null_mut(), 8 * PAGE, rights, flags, -1, 0).cast(), 8 * PAGE)
            };
            let (directory, source) = (Arc::new(PageDirectory::new(8)), Arc::new(Source(Home::written(8))));
            [3, 5].into_iter().for_each(|page| directory.set_owner(page, Owner::Remote(1)));
            let pager = Pager::claim("guest", span, directory, Some(source), &single_pages()).expect("a pager");
            assert_eq!([2, 3].map(|page| touch(&pager, page)), [0, 3]);
            pager.close(soon()).expect("close");
            assert_eq!([3, 4, 5].map(|page| is_readable_by_kernel(page_of(&pager, page))), [true, true, false]);
        }
    });
}

#[test]
fn later_handler_gets_only_real_violations() {
    extern "C" fn report(_: libc::c_int) {
        // SAFETY: both may be called in a handler.
        unsafe {
            libc::write(2, c"handled\n".as_ptr().cast(), 8);
            libc::signal(libc::SIGSEGV, libc::SIG_DFL);
        }
    }
    let errors = in_child(Some(libc::SIGSEGV), || {
        let pager = window(&Home::written(8), RegionMode::Read, &single_pages()).expect("a window");
        // SAFETY: the handler has the right signature.
        unsafe { libc::signal(libc::SIGSEGV, report as *const () as usize) };
        eprintln!("read {}", touch(&pager, 3));
        write_byte(&pager, 5, 1);
    });
    assert_eq!(errors, "read 3\nhandled\n");
}

#[test]
fn thread_that_blocks_all_signals_gets_its_pages_and_dies_of_a_lost_one() {
    let errors = in_child(Some(libc::SIGBUS), || {
        let home = Home::written(8);
        let pager = exclusive(&home);
        weft_sys::blocked_signals::block_all().expect("mask");
        eprintln!("read {}", touch(&pager, 3));
        home.refuses_reads.store(true, Ordering::Relaxed);
        touch(&pager, 5);
    });
    assert!(errors.starts_with("read 3\nweft: page lost"));
}

#[test]
fn stack_overflow_is_still_reported() {
    fn descend(depth: u64) -> u64 {
        if std::hint::black_box([depth; 64])[0] == u64::MAX { 0 } else { std::hint::black_box(descend(depth + 1)) + 1 }
    }
    let errors = in_child(Some(libc::SIGABRT), || {
        let pager = exclusive(&Home::written(8));
        descend(touch(&pager, 1));
    });
    assert!(errors.contains("overflowed its stack"));
}

#[test]
fn madvise_and_mprotect_expose_no_zeros() {
    in_child(None, || {
        let pager = exclusive(&Home::written(8));
        write_byte(&pager, 2, 9);
        pager.span().discard().expect("madvise");
        // SAFETY: the window is mapped.
        assert_eq!(unsafe { libc::mprotect(pager.span().base().cast(), 8 * PAGE, libc::PROT_READ) }, -1);
        assert!(!is_readable_by_kernel(page_of(&pager, 3)));
        assert_eq!([2, 3].map(|page| touch(&pager, page)), [9, 3]);
    });
}

#[test]
fn missing_page_exposed_by_a_raw_system_call_aborts_before_a_flush() {
    let errors = in_child(Some(libc::SIGABRT), || {
        let pager = exclusive(&Home::written(8));
        pager.span().allow_writing().expect("a raw call");
        write_byte(&pager, 3, 1);
        pager.flush(soon()).expect("flush");
    });
    assert!(errors.contains("may have read zeros"));
}

#[test]
fn fault_after_the_program_closed_all_files_aborts() {
    let errors = in_child(Some(libc::SIGABRT), || {
        let pager = exclusive(&Home::written(8));
        // SAFETY: the process is about to abort.
        (3..256).for_each(|number| _ = unsafe { libc::close(number) });
        touch(&pager, 3);
    });
    assert!(errors.contains("did the program close files"));
}

#[test]
fn eviction_waits_until_direct_io_has_ended() {
    in_child(None, || {
        let home = Home::written(4096);
        let options = Options { local: LocalBudget::Bytes(LOCAL_BYTES_MIN), ..options() };
        let pager = window(&home, RegionMode::Exclusive, &options).expect("a window");
        let opened = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open("/proc/self/exe");
        let Ok(file) = opened else { return skip("this file system has no direct I/O") };
        (0..home.len()).for_each(|page| write_byte(&pager, page, 1));
        let refusal = pager.forget(0, PAGE as u64).expect_err("a read may be in progress").to_string();
        assert!(refusal.contains("open for direct I/O") && refusal.contains("--device"), "{refusal}");
        // SAFETY: the page is resident and writable.
        assert_eq!(unsafe { libc::read(file.as_raw_fd(), page_of(&pager, 0).base().cast(), PAGE) }, PAGE as isize);
        assert_eq!(pager.counters().pages_evicted.get(), 0);
        drop(file);
        await_that(|| pager.resident_bytes().expect("a count") <= LOCAL_BYTES_MIN);
        assert_eq!(touch(&pager, 0).to_le_bytes()[..4], *b"\x7fELF");
    });
}

#[test]
fn registered_buffer_is_not_evicted() {
    in_child(None, || {
        let pager = exclusive(&Home::written(8));
        write_byte(&pager, 0, 1);
        let Ok(mut ring) = Pinned::new(page_of(&pager, 0)) else { return skip("io_uring is not available") };
        assert_eq!(pager.forget(0, PAGE as u64).unwrap_or(0), 0);
        ring.read_at(&std::fs::File::open("/proc/self/exe").expect("open"), 0, page_of(&pager, 0));
        assert_eq!(touch(&pager, 0).to_le_bytes()[..4], *b"\x7fELF");
    });
}
