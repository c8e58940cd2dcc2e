//! Replays page touches through the policy of `weft run`, without latency or a compressed tier.
//!
//! Each argument is `NAME=PATH`, a trace from `benches/far/orders.py`: page numbers of 64 bits, with the highest bit set if the page
//! is freed. Half of its peak is local. Without arguments, this replays gathers, and fails if readahead does not help one.

#[path = "../tests/replay/replay.rs"]
mod replay;

use std::collections::BTreeMap;
use std::process::ExitCode;

use replay::Replay;
use weft_run_policy::{Event, Pages};

const FREED: u64 = 1 << 63;
const GATHER_FAULTS_MAX: f64 = 0.25;

fn print(replay: &Replay, name: &str) {
    let cells = [&replay.new, &replay.fetched].map(|it| [it.faults, it.installs, it.pages, it.pages - it.used]);
    let cells = cells.into_iter().flatten().chain([replay.job.evictions()]);
    println!("{name:<20}{}", cells.map(|count| format!("{:>9.1}", count as f64 / 1e3)).collect::<String>());
}

fn replay_trace(name: &str, path: &str) {
    let bytes = std::fs::read(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let entries = bytes.as_chunks().0.iter().map(|entry| u64::from_le_bytes(*entry));
    let (mut live, mut count) = (BTreeMap::<u32, u64>::new(), 0);
    let sizes = entries.clone().map(|entry| {
        let one = Pages::one(entry % FREED);
        let bits = live.entry(one.block).or_default();
        count = count + u64::from(entry < FREED) - one.and(*bits).count();
        *bits = if entry < FREED { *bits | one.bits } else { *bits & !one.bits };
        count
    });
    let mut replay = Replay::new(sizes.max().unwrap_or(0) / 2);
    for entry in entries {
        match entry.checked_sub(FREED) {
            Some(page) => replay.job.apply(replay.id, Event::Remove(page..page + 1)),
            None => replay.touch(entry),
        }
    }
    print(&replay, name);
}

/// Fills four columns with capacity for two, and then reads one that was evicted at random. Returns the faults for each fetched page
/// that was needed.
fn replay_gather(mib: u64) -> f64 {
    let (pages, mut random) = (mib * 256, 1_u64);
    let mut replay = Replay::new(2 * pages);
    (0..4 * pages).for_each(|page| replay.touch(page));
    for _ in 0..4 * pages {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        replay.touch((random >> 32) % pages);
    }
    print(&replay, &format!("gather, {mib} MiB"));
    replay.fetched.faults as f64 / replay.fetched.used.min(pages) as f64
}

fn main() -> ExitCode {
    let names = ["faults", "installs", "pages", "unused"].map(|name| format!("{name:>9}")).concat();
    println!("{:<20}{:-^36}{:-^36}\n{:<20}{names}{names}  evicted", "", "new", "fetched", "thousands");
    for argument in std::env::args().skip(1) {
        let (name, path) = argument.split_once('=').unwrap_or((&argument, &argument));
        replay_trace(name, path);
    }
    if std::env::args().len() > 1 {
        return ExitCode::SUCCESS;
    }
    let faults = [32, 128, 512, 2048, 8192].map(replay_gather);
    println!("faults for each page: {faults:.2?}, at most {GATHER_FAULTS_MAX}");
    ExitCode::from(u8::from(!faults.iter().all(|faults| *faults <= GATHER_FAULTS_MAX)))
}
