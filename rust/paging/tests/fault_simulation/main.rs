//! A seeded simulation of the fault table. Threads touch pages while replies come late, out of order or never, and while
//! the program evicts, drops, moves and forks. The invariants are checked after every step.
//!
//! `SEEDS=10000` runs more seeds, and `SEED=7` begins there.

mod memory;
mod process;

use std::time::{Duration, Instant};

use process::{Flaw, Process, Seen};

const STEPS: usize = 4000;
const PROCESSES_MAX: usize = 3;

/// SplitMix64.
#[derive(Clone)]
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        (mixed ^ mixed >> 31) % end
    }

    fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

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

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable)
        .ok()
        .filter(|value| !value.is_empty())
        .map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn invariants_hold_after_every_step() {
    let (first, seeds, mut seen) = (number("SEED", 0), number("SEEDS", 12), Seen::default());
    (first..first + seeds).for_each(|seed| run(seed, None, &mut seen).unwrap_or_else(|broken| panic!("{broken}")));
    println!("{seen:?}");
    let Seen { touches, replies, lost_replies, pages_given_up, stale_pages, evictions, forks, queued } = seen;
    let rarest =
        [touches, replies, lost_replies, pages_given_up, stale_pages, evictions, forks, queued].into_iter().min();
    assert!(seeds < 12 || rarest > Some(0), "a kind of event never happened");
}

#[test]
fn planted_defects_are_found() {
    for (flaw, symptom) in [(Flaw::InstallsStalePages, "wrong content"), (Flaw::ForgetsToWake, "still waits")] {
        let broken = (0..12).find_map(|seed| run(seed, Some(flaw), &mut Seen::default()).err());
        assert!(broken.as_ref().is_some_and(|broken| broken.contains(symptom)), "{flaw:?}: {broken:?}");
    }
}
