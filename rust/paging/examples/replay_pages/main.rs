//! Replays recorded traces of touched pages: which pages are evicted, and what is fetched ahead.
//!
//! `benches/far/orders.py` records the traces and runs this. For each trace and share of its pages in local memory, it
//! prints how many touches of 1 000 have to wait for a page, beside the least recently used order and the best possible
//! one, which knows the future. With read-ahead it also prints how many pages were fetched. With a compressed tier it
//! prints the seconds of waiting.

mod fifo;
mod tier;

use std::collections::BinaryHeap;
use std::env;
use std::fs;

use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::readahead::{DenseReadahead, NoReadahead, Prefetcher, Touch, WINDOW_PAGES_MAX};

use crate::fifo::Fifo;
use crate::tier::Spared;

/// Shares of the pages that are in local memory, in percent.
const SHARES: [u64; 3] = [75, 50, 25];
/// Pages that are farther apart than this in the program lie in different areas.
const GAP_PAGES: u64 = 512;
const BLOCK_PAGES: u64 = WINDOW_PAGES_MAX as u64;

/// Touched pages, in order, without the gaps between areas of memory.
struct Trace {
    touches: Vec<u32>,
    pages: u64,
    used: u64,
}

impl Trace {
    fn read(path: &str) -> Self {
        let bytes = fs::read(path).unwrap_or_else(|error| panic!("{path}: {error}"));
        let touched: Vec<u64> = bytes.as_chunks::<8>().0.iter().map(|page| u64::from_le_bytes(*page)).collect();
        let mut sorted = touched.clone();
        sorted.sort_unstable();
        sorted.dedup();
        // Each page with its number in the trace. An area begins at the same place in its block as in the program.
        let (mut last, mut number) = (None, 0);
        let numbers: Vec<u64> = sorted
            .iter()
            .map(|&page| {
                number = match last {
                    Some(last) if page - last <= GAP_PAGES => number + page - last,
                    _ => (number + 1).next_multiple_of(BLOCK_PAGES) + page % BLOCK_PAGES,
                };
                last = Some(page);
                number
            })
            .collect();
        let touches = touched.iter().map(|page| numbers[sorted.binary_search(page).unwrap()] as u32).collect();
        Self { touches, pages: number + 1, used: sorted.len() as u64 }
    }

    fn per_thousand(&self, count: u64) -> f64 {
        1000.0 * count as f64 / self.touches.len() as f64
    }
}

/// What a replay counts.
#[derive(Default)]
struct Outcome {
    waits: u64,
    fetched: u64,
}

/// The pages that are here, and the order in which they are evicted, in groups of `group` pages.
struct Local<'a> {
    here: Vec<bool>,
    count: u64,
    capacity: u64,
    group: u64,
    policy: &'a mut dyn EvictionPolicy,
}

impl Local<'_> {
    fn install(&mut self, page: u64) -> bool {
        if std::mem::replace(&mut self.here[page as usize], true) {
            return false;
        }
        self.count += 1;
        while self.count > self.capacity {
            let first = u64::from(self.policy.next().expect("a group that is here")) * self.group;
            let end = (first + self.group).min(self.here.len() as u64);
            for page in first..end {
                self.count -= u64::from(std::mem::take(&mut self.here[page as usize]));
            }
        }
        self.policy.arrived((page / self.group) as u32);
        true
    }
}

/// Touches all pages in order. Pages that are requested ahead arrive before they are touched, and the first touch of such
/// a request tells the prefetcher to go on.
fn replay(
    trace: &Trace,
    capacity: u64,
    group: u64,
    policy: &mut dyn EvictionPolicy,
    prefetcher: &mut dyn Prefetcher,
) -> Outcome {
    let mut local = Local { here: vec![false; trace.pages as usize], count: 0, capacity, group, policy };
    let limit = |page: u64| trace.pages.saturating_sub(page).min(BLOCK_PAGES) as u32;
    let mut outcome = Outcome::default();
    // For each page that was requested ahead and not touched since, the number of its request.
    let mut request_of = vec![0u32; trace.pages as usize];
    let mut touched_requests = vec![true];
    for &page in &trace.touches {
        let page = u64::from(page);
        let is_here = local.here[page as usize];
        let request = std::mem::take(&mut request_of[page as usize]) as usize;
        let goes_on = is_here && !std::mem::replace(&mut touched_requests[request], true);
        if is_here && !goes_on {
            continue;
        }
        let advice = prefetcher.advise_touch(&Touch {
            page,
            thread: 0,
            under_way: goes_on,
            limit: &limit,
            is_resident: &|_| false,
            is_thrashing: &|| local.policy.is_thrashing(),
        });
        if !is_here {
            outcome.waits += 1;
            for page in page..page + u64::from(advice.now) {
                outcome.fetched += u64::from(local.install(page));
            }
        }
        let singles = touched_requests.len() as u32;
        for run in advice.ahead.runs() {
            if run.count > 1 || touched_requests.len() == singles as usize {
                touched_requests.push(false);
            }
            for page in run.first..run.first + u64::from(run.count) {
                if local.install(page) {
                    outcome.fetched += 1;
                    request_of[page as usize] = touched_requests.len() as u32 - 1;
                }
            }
        }
    }
    outcome
}

/// Pages are evicted in the order of their last touch.
fn least_recently_used(trace: &Trace, capacity: u64) -> u64 {
    let mut last_touch = vec![0u64; trace.pages as usize];
    let mut queue = std::collections::VecDeque::new();
    let (mut count, mut waits) = (0, 0);
    for (&page, now) in trace.touches.iter().zip(1u64..) {
        if last_touch[page as usize] == 0 {
            waits += 1;
            count += 1;
        }
        last_touch[page as usize] = now;
        queue.push_back((page, now));
        while count > capacity {
            let (page, at) = queue.pop_front().expect("a page that is here");
            if last_touch[page as usize] == at {
                last_touch[page as usize] = 0;
                count -= 1;
            }
        }
    }
    waits
}

/// The page that is touched again last is evicted first (Belady, 1966).
fn best_possible(trace: &Trace, capacity: u64) -> u64 {
    const NEVER: u32 = u32::MAX;
    let mut next_touch = vec![NEVER; trace.touches.len()];
    let mut seen = vec![NEVER; trace.pages as usize];
    for (index, &page) in trace.touches.iter().enumerate().rev() {
        next_touch[index] = std::mem::replace(&mut seen[page as usize], index as u32);
    }
    // For each page that is here, when it is touched next; 0 for the others.
    let mut here = vec![0u32; trace.pages as usize];
    let mut order = BinaryHeap::new();
    let (mut count, mut waits) = (0, 0);
    for (&page, &next) in trace.touches.iter().zip(&next_touch) {
        if here[page as usize] == 0 {
            waits += 1;
            count += 1;
            while count > capacity {
                let (at, page) = order.pop().expect("a page that is here");
                if here[page as usize] == at {
                    here[page as usize] = 0;
                    count -= 1;
                }
            }
        }
        here[page as usize] = next;
        order.push((next, page));
    }
    waits
}

fn main() {
    println!("{:<34}{:>10}{:>10}{:>10}", "touches of 1 000 that wait", "75 %", "50 %", "25 %");
    for argument in env::args().skip(1) {
        let (name, path) = argument.split_once('=').expect("NAME=FILE");
        let trace = Trace::read(path);
        let capacities = SHARES.map(|share| trace.used * share / 100);
        println!("{name}: {} touches of {} pages", trace.touches.len(), trace.used);
        let show =
            |way: &str, waits: [f64; 3]| println!("  {way:<32}{:>10.2}{:>10.2}{:>10.2}", waits[0], waits[1], waits[2]);
        let order = |group: u64, new: &dyn Fn(u64) -> Box<dyn EvictionPolicy>| {
            capacities.map(|capacity| {
                let mut policy = new(trace.pages.div_ceil(group));
                trace.per_thousand(replay(&trace, capacity, group, policy.as_mut(), &mut NoReadahead).waits)
            })
        };
        show("blocks, farthest first (today)", order(BLOCK_PAGES, &|blocks| Box::new(FarthestFirst::new(blocks))));
        show("groups of 8, farthest first", order(8, &|blocks| Box::new(FarthestFirst::new(blocks))));
        show("pages, farthest first", order(1, &|pages| Box::new(FarthestFirst::new(pages))));
        show("pages, first in, first out", order(1, &|_| Box::<Fifo>::default()));
        show(
            "least recently used",
            capacities.map(|capacity| trace.per_thousand(least_recently_used(&trace, capacity))),
        );
        show("best possible", capacities.map(|capacity| trace.per_thousand(best_possible(&trace, capacity))));
        let ahead = |group: u64, new: &dyn Fn(u64) -> Box<dyn Prefetcher>| {
            capacities.map(|capacity| {
                let mut policy = FarthestFirst::new(trace.pages.div_ceil(group));
                let outcome = replay(&trace, capacity, group, &mut policy, new(capacity).as_mut());
                (trace.per_thousand(outcome.waits), trace.per_thousand(outcome.fetched))
            })
        };
        let dense = ahead(BLOCK_PAGES, &|capacity| Box::new(DenseReadahead::new(capacity)));
        show("with read-ahead", dense.map(|(waits, _)| waits));
        show("  pages fetched", dense.map(|(_, fetched)| fetched));
        for (way, spared) in [
            ("seconds with a compressed tier", Spared::None),
            ("  restored pages stay once more", Spared::Restored),
            ("  touched pages stay once more", Spared::Touched),
        ] {
            show(way, capacities.map(|capacity| tier::waited_s(&trace, capacity, spared)));
        }
    }
}
