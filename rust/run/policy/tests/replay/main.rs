//! The policy's faults and fetched pages, against the misses of an exact LRU of the same size.

mod replay;

use std::collections::VecDeque;

use replay::Replay;
use weft_run_policy::Pages;

/// 384 MiB, half of it local.
const PAGES: u64 = 98_304;
const LIMIT: u64 = PAGES / 2;
const HOT: u64 = PAGES / 4;

/// The `step`th number of a random sequence.
fn random(step: u64, sequence: u64) -> u64 {
    let mixed = (step << 3 | sequence).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ mixed >> 31).wrapping_mul(0xd6e8_feb8_6659_fd93) >> 16
}

/// One read in 200 goes anywhere, and the others to `hot(number)`, for a random number below `HOT`.
fn with_hot_set(hot: impl Fn(u64) -> u64) -> Vec<u64> {
    let page = |step| if step % 200 == 0 { random(step, 1) % PAGES } else { hot(random(step, 0) % HOT) };
    (0..12_000_000).map(page).collect()
}

/// After all pages were written in order. Like the pager, it leaves a reserve free.
fn lru_misses(trace: &[u64]) -> u64 {
    let (mut used_at, mut order, mut misses) = (vec![None; PAGES as usize], VecDeque::new(), 0);
    let mut resident = 0;
    for (time, page) in (0..PAGES).chain(trace.iter().copied()).enumerate() {
        if used_at[page as usize].replace(time).is_none() {
            misses += 1;
            resident += 1;
        }
        order.push_back((page, time));
        while resident > LIMIT - 1_024 {
            let (oldest, time) = order.pop_front().expect("a page is resident");
            resident -= u64::from(used_at[oldest as usize].take_if(|last| *last == time).is_some());
        }
    }
    misses - PAGES
}

/// Faults and fetched pages for each miss of LRU.
fn compare(name: &str, trace: &[u64]) -> (f64, f64) {
    let mut replay = Replay::new(LIMIT);
    (0..PAGES).chain(trace.iter().copied()).for_each(|page| replay.touch(page));
    let misses = lru_misses(trace) as f64;
    let ratios = (replay.fetched.faults as f64 / misses, replay.fetched.pages as f64 / misses);
    println!("{name:<12} {misses:>8} misses; {:.2} faults and {:.2} pages for each", ratios.0, ratios.1);
    ratios
}

fn assert_stays_local(name: &str, trace: &[u64]) {
    let (faults, pages) = compare(name, trace);
    assert!(faults <= 2.0 && pages <= 3.0, "{faults} faults and {pages} pages for each miss");
}

#[test]
fn contiguous_hot_set() {
    assert_stays_local("contiguous", &with_hot_set(|number| PAGES / 2 + number));
}

#[test]
fn hot_sets_with_a_stride() {
    for stride in [2, 4] {
        assert_stays_local("stride", &with_hot_set(|number| number * stride));
    }
}

#[test]
fn hot_records_of_several_pages() {
    assert_stays_local("records", &with_hot_set(|number| (random(number / 6, 2) + number % 6) % PAGES));
}

#[test]
fn hot_set_that_moves() {
    let trace = with_hot_set(|number| number * 2).into_iter().zip(0..);
    let moved = trace.map(|(page, step): (_, u64)| (page + step / 3_000_000 * 30_001) % PAGES);
    assert_stays_local("moving", &moved.collect::<Vec<_>>());
}

#[test]
fn gathers_keep_their_readahead() {
    let page = |step| step / (4 * HOT) % 4 * HOT + random(step, 0) % HOT;
    let (faults, pages) = compare("gathers", &(0..32 * HOT).map(page).collect::<Vec<_>>());
    assert!(faults <= 0.15 && pages <= 1.1, "{faults} faults and {pages} pages for each miss");
}

#[test]
fn hot_pages_at_random_places() {
    assert_stays_local("scattered", &with_hot_set(|number| random(number, 2) % PAGES));
}

#[test]
fn popularity_that_falls_with_rank() {
    let rank = |step| (PAGES as f64).powf((random(step, 0) % 1_000_000) as f64 / 1e6) as u64;
    assert_stays_local("zipf", &(0..1_000_000).map(|step| rank(step) * 40_507 % PAGES).collect::<Vec<_>>());
}

#[test]
fn scan_with_look_ups_keeps_its_readahead() {
    for table in [HOT, LIMIT * 7 / 10] {
        let page = |step| if step % 5 == 0 { table + step / 5 % (PAGES - table) } else { random(step, 0) % table };
        let (faults, pages) = compare("join", &(0..5 * 6 * (PAGES - table)).map(page).collect::<Vec<_>>());
        assert!(faults <= 0.09 && pages <= 1.5, "{faults} faults and {pages} pages for each miss");
    }
}

#[test]
fn passes_over_a_few_pools_between_passes_over_all() {
    // As Python's garbage collector does. Pools have four pages, and a scan takes its arenas in descending order.
    let pass = |is_dense: bool| {
        let pages = (0..PAGES / 256).rev().flat_map(|arena| arena * 256..(arena + 1) * 256);
        pages.filter(move |page| is_dense || random(page / 4, 0).is_multiple_of(7))
    };
    let trace: Vec<_> = [false, true, true, false, false, false, false].repeat(3).into_iter().flat_map(pass).collect();
    let (faults, pages) = compare("pools", &trace);
    assert!(faults <= 0.06 && pages <= 1.1, "{faults} faults and {pages} pages for each miss");
}

#[test]
fn uniform_reads() {
    let (faults, pages) = compare("uniform", &(0..200_000).map(|step| random(step, 0) % PAGES).collect::<Vec<_>>());
    assert!(faults <= 1.05 && pages <= 1.25, "{faults} faults and {pages} pages for each miss");
}

#[test]
fn limit_that_falls_for_a_moment_does_not_raise_the_estimates() {
    let mut replay = Replay::new(LIMIT);
    (0..LIMIT / 2).for_each(|page| replay.touch(page));
    replay.job.budget.limit = LIMIT / 8;
    replay.job.adopt(replay.id, Pages::one(0), 0);
    replay.job.budget.limit = LIMIT;
    (0..3).flat_map(|_| 0..LIMIT * 9 / 8).for_each(|page| replay.touch(page));
    assert!(replay.fetched.pages > 0);
    assert_eq!(replay.job.estimates(), [0, 0]);
}

#[test]
fn estimates_are_close_to_replays_with_more_memory() {
    let loops: Vec<_> = (0..6 * PAGES).map(|step| step % PAGES).collect();
    let uniform: Vec<_> = (0..200_000).map(|step| random(step, 0) % PAGES).collect();
    for (trace, zeros) in [(&loops, 0), (&uniform, 0), (&loops, u64::MAX / 3), (&loops, u64::MAX / 3 * 2)] {
        let [now, quarter, half] = [4, 5, 6].map(|quarters| {
            let mut replay = Replay::new(LIMIT * quarters / 4);
            replay.zeros = zeros;
            (0..PAGES).chain(trace.iter().copied()).for_each(|page| replay.touch(page));
            replay
        });
        for (estimate, real) in now.job.estimates().into_iter().zip([quarter.fetched.pages, half.fetched.pages]) {
            assert!(estimate.abs_diff(real) * 10 <= 3 * real, "{estimate} estimated, {real} fetched");
        }
    }
}
