//! A seeded simulation of the fault table. Threads touch pages while replies come late, out of order or never, and while
//! the program evicts, drops, moves and forks. The invariants are checked after every step.
//!
//! `SEEDS=10000` runs more seeds, and `SEED=7` begins there.

#[path = "../common/mod.rs"]
mod common;
mod memory;
mod process;

use std::time::{Duration, Instant};

use common::{Random, seeds};
use process::{Flaw, Process, Seen};

const STEPS: usize = 4000;
const PROCESSES_MAX: usize = 3;

fn run(seed: u64, flaw: Option<Flaw>, seen: &mut Seen) -> Result<(), String> {
    let (mut random, mut now) = (Random(seed), Instant::now());
    let mut processes = vec![Process::new(&mut random, flaw, now)];
    for step in 0..STEPS {
        now += Duration::from_micros(random.below(2000));
        if processes.len() < PROCESSES_MAX && random.one_in(2000) {
            let child = processes[random.below(processes.len() as u64) as usize].fork(&mut random, now);
            processes.push(child);
            seen.forks += 1;
        }
        for process in &mut processes {
            process.step(&mut random, now, seen).map_err(|broken| format!("seed {seed}, step {step}: {broken}"))?;
        }
    }
    processes
        .iter_mut()
        .try_for_each(|process| process.drain(&mut random, now, seen))
        .map_err(|broken| format!("seed {seed}, at the end: {broken}"))
}

#[test]
fn invariants_hold_after_every_step() {
    let (seeds, mut seen) = (seeds(12), Seen::default());
    seeds.clone().for_each(|seed| run(seed, None, &mut seen).unwrap_or_else(|broken| panic!("{broken}")));
    println!("{seen:?}");
    let Seen { touches, replies, lost_replies, pages_given_up, stale_pages, evictions, forks, queued } = seen;
    let rarest =
        [touches, replies, lost_replies, pages_given_up, stale_pages, evictions, forks, queued].into_iter().min();
    assert!(seeds.count() < 12 || rarest > Some(0), "a kind of event never happened");
}

#[test]
fn planted_defects_are_found() {
    for (flaw, symptom) in [(Flaw::InstallsStalePages, "wrong content"), (Flaw::ForgetsToWake, "still waits")] {
        let broken = (0..12).find_map(|seed| run(seed, Some(flaw), &mut Seen::default()).err());
        assert!(broken.as_ref().is_some_and(|broken| broken.contains(symptom)), "{flaw:?}: {broken:?}");
    }
}
