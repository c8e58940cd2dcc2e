//! A seeded simulation of the pagers of one range. Threads read and write while members join, stop, are suspended and are
//! killed, and connections break. The invariants are checked after every step. At the end all is repaired, and then nothing
//! may wait any more.
//!
//! `SEEDS=10000` runs more seeds, and `SEED=7` begins there.

mod cluster;
#[path = "../common/mod.rs"]
mod common;
mod memory;
mod network;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use cluster::{Cluster, DEADLINE, PAGES, Seen};
use common::{Random, seeds};
use network::Bug;
use weft_paging::sharing::{Loss, Mode, Question, Serial, Status};

const STEPS: usize = 3000;
const NODES: u64 = 5;

/// What one seed does, so that seeds differ in more than their order of events.
struct Weather {
    kills: bool,
    /// Disruptions in ten thousand steps.
    disruptions: u64,
    /// The pages that most accesses go to.
    hot_pages: u64,
}

fn simulate(seed: u64, bug: Option<Bug>, seen: Seen) -> Seen {
    let mut random = Random(seed);
    let mode = if seed.is_multiple_of(2) { Mode::Coherent } else { Mode::FirstTouch };
    let mut cluster = Cluster::new(mode, bug, seen);
    let weather =
        Weather { kills: random.below(3) > 0, disruptions: 30 + random.below(300), hot_pages: 1 + random.below(PAGES) };
    for step in 0..STEPS {
        cluster.now += Duration::from_micros(random.below(40));
        if cluster.processes.is_empty() || random.below(10_000) < weather.disruptions {
            disrupt(&mut cluster, &mut random, &weather);
        } else if let Some(serial) = pick(&cluster, &mut random, |status| status != Status::Left) {
            // Later steps reach more pages, so that there are untouched ones all the time.
            let newest = step as u64 * PAGES / STEPS as u64;
            let page = if random.one_in(2) { random.below(weather.hot_pages.min(newest + 1)) } else { newest };
            work(&mut cluster, &mut random, serial, page);
        }
        cluster.connections.retain(|connection| connection.ends.iter().any(|end| end.is_open));
    }
    repair(&mut cluster);
    cluster.seen
}

/// A process that is not suspended.
fn pick(cluster: &Cluster, random: &mut Random, matches: impl Fn(Status) -> bool) -> Option<Serial> {
    let running =
        cluster.processes.iter().filter(|(_, process)| !process.is_suspended && matches(process.node.status()));
    let serials: Vec<_> = running.map(|(serial, _)| *serial).collect();
    serials.get(random.below(serials.len().max(1) as u64) as usize).copied()
}

fn work(cluster: &mut Cluster, random: &mut Random, serial: Serial, page: u64) {
    let process = &cluster.processes[&serial];
    let is_joined = process.node.status() == Status::Joined;
    // Even pages have one writer, whose writes every first touch must see.
    let may_write = page % 2 == 1 || page / 2 % NODES == u64::from(process.number);
    match random.below(100) {
        0..25 if is_joined => cluster.access(serial, random.below(2) as usize, page, may_write && random.one_in(2)),
        25 if is_joined => cluster.ask(serial, page, if may_write { Question::Claim } else { Question::Owner }),
        26..32 => cluster.dial(serial),
        32 => cluster.list(serial),
        33..40 if process.due.is_some_and(|due| due <= cluster.now) => cluster.act(serial, |_, _| {}),
        _ if !cluster.connections.is_empty() => {
            cluster.deliver(random.below(cluster.connections.len() as u64) as usize, random.below(2) as usize);
        }
        _ => {}
    }
}

fn disrupt(cluster: &mut Cluster, random: &mut Random, weather: &Weather) {
    let victim = pick(cluster, random, |status| status != Status::Left);
    // The range keeps its content as long as one member stays.
    let stays = |serial: &Serial| Some(*serial) != victim && cluster.processes[serial].node.status() == Status::Joined;
    let is_dispensable = cluster.processes.keys().any(stays);
    match (random.below(100), victim) {
        (0..40, _) => {
            let number = random.below(NODES) as u32;
            if cluster.processes.values().all(|process| process.number != number) {
                cluster.start(number);
            }
        }
        (40..48, Some(serial)) if is_dispensable && weather.kills => cluster.kill(serial),
        (48, _) if weather.kills => cluster.kill_all(),
        (49..57, Some(serial)) if is_dispensable && cluster.processes[&serial].has_joined => {
            cluster.act(serial, |node, memory| {
                memory.threads = [None; 2];
                node.leave(memory);
            })
        }
        (57..72, _) if !cluster.connections.is_empty() => {
            let (index, side) = (random.below(cluster.connections.len() as u64) as usize, random.below(2) as usize);
            let ends = &mut cluster.connections[index].ends;
            if ends[side].is_open && !cluster.processes[&ends[side].serial].is_suspended {
                ends[1 - side].arriving.truncate(random.below(2) as usize);
                cluster.close(index, side);
            }
        }
        (72..76, Some(serial)) => cluster.processes.get_mut(&serial).expect("it runs").is_suspended = true,
        (76..82, Some(serial)) => {
            cluster.processes.get_mut(&serial).expect("it runs").memory.pinned.insert(random.below(weather.hot_pages));
        }
        (82..84, _) => cluster.now += DEADLINE,
        (84.., _) => release_all(cluster),
        _ => {}
    }
}

fn release_all(cluster: &mut Cluster) {
    for process in cluster.processes.values_mut() {
        process.is_suspended = false;
        process.memory.pinned.clear();
    }
}

/// Ends all disruptions, and has every member read every page.
fn repair(cluster: &mut Cluster) {
    release_all(cluster);
    run_until_idle(cluster);
    for (page, serial) in
        (0..PAGES).flat_map(|page| cluster.processes.keys().map(move |serial| (page, *serial))).collect::<Vec<_>>()
    {
        cluster.access(serial, 0, page, false);
        run_until_idle(cluster);
        let marks = &cluster.processes[&serial].memory.marks;
        assert!(
            marks.values().all(|loss| matches!(loss, Loss::NoHolder(_))),
            "a page that timed out was never answered"
        );
    }
}

fn run_until_idle(cluster: &mut Cluster) {
    for _ in 0..1000 {
        let mut is_idle = true;
        cluster.now += Duration::from_millis(3);
        for serial in cluster.processes.keys().copied().collect::<Vec<_>>() {
            let Some(process) = cluster.processes.get(&serial) else { continue };
            let is_waiting = process.memory.threads.iter().any(Option::is_some);
            is_idle &= !is_waiting && process.due.is_none() && process.node.status() == Status::Joined;
            is_idle &= process.node.manager_to_dial().is_none() && process.node.members_to_probe().next().is_none();
            for thread in (0..2).filter(|thread| process.memory.threads[*thread].is_some()).collect::<Vec<_>>() {
                cluster.access(serial, thread, 0, false);
            }
            cluster.dial(serial);
            cluster.list(serial);
        }
        for (index, side) in (0..cluster.connections.len()).flat_map(|index| [(index, 0), (index, 1)]) {
            while cluster.deliver(index, side) {
                is_idle = false;
            }
        }
        if is_idle {
            return;
        }
    }
    panic!("something waits for ever");
}

#[test]
fn members_see_current_data_or_a_loss() {
    let (seeds, mut seen) = (seeds(200), Seen::default());
    for seed in seeds.clone() {
        seen = catch_unwind(AssertUnwindSafe(|| simulate(seed, None, seen)))
            .unwrap_or_else(|_| panic!("SEED={seed} fails"));
    }
    println!("{seen:?}");
    let Seen { remote_values, losses, timeouts, claims, stops, killed_managers } = seen;
    let counts = [remote_values, losses, timeouts, claims, stops, killed_managers];
    assert!(seeds.count() < 100 || counts.iter().all(|count| *count > 20), "{seen:?}");
}

#[test]
fn planted_bugs_are_found() {
    for (bug, symptom) in [
        (Bug::EarlyGrant, "a stale value was read"),
        (Bug::DeathByTimeout, "a page has a writer and another copy"),
        (Bug::EmptyWelcome, "a stale value was read"),
        (Bug::ShortReport, "a stale value was read"),
        (Bug::NoDoubt, "a first touch missed a write"),
    ] {
        let failure = |seed| catch_unwind(|| simulate(seed, Some(bug), Seen::default())).err();
        assert!(
            (0..2000).filter_map(failure).any(|panic| panic.downcast_ref() == Some(&symptom)),
            "{bug:?} was not found"
        );
    }
}
