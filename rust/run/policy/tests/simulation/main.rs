//! Seeded histories of a job. `SEED` is the first one, and `SEEDS` their number.

mod world;

use weft_run_policy::{Event, Phase};
use world::World;

const LIMIT: u64 = 2048;
const PAGES: u64 = 3 * LIMIT;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        (mixed ^ mixed >> 27) % end
    }
}

fn step(world: &mut World, random: &mut Random) {
    let any = *world.processes.keys().nth(random.below(world.processes.len() as u64) as usize).unwrap();
    // Half of the steps aim at pages in transit.
    let in_transit = world.victim().or(world.loads.last().map(|load| (load.space, load.pages.page(0))));
    let aimed = in_transit.filter(|(id, _)| random.below(2) == 0 && world.processes.contains_key(id));
    let (id, near) = aimed.unwrap_or((any, random.below(PAGES)));
    let (start, len) = ((near + random.below(64)).saturating_sub(32), 1 + random.below(300));
    let range = start..start + len;
    match random.below(24) {
        0..6 => range.for_each(|page| world.touch(id, page, Some(random.below(50)))),
        6..9 => range.for_each(|page| world.touch(id, page, None)),
        9 => range.rev().step_by(3).for_each(|page| world.touch(id, page, None)),
        10 => world.change(id, Event::Remove(range)),
        11 => {
            world.change(id, Event::Unmap(range.clone()));
            world.job.space_mut(id).registered.insert(range);
        }
        12..14 => match random.below(PAGES) {
            other if other.abs_diff(start) < len => {}
            other if other % 2 == 0 => world.change(id, Event::Remap(range, other)),
            other => world.change(id, Event::Remap(other..other + len, start)),
        },
        14 if world.processes.len() < 5 => _ = world.fork(id),
        15 if world.processes.len() > 1 => world.kill(id),
        16 => _ = world.complete_load(random.below(3) as usize),
        17 => _ = world.job.retry_unevictable(id),
        18 => world.job.drop_clean_copies(),
        _ => _ = world.begin_removal(random.below(2) << random.below(64)),
    }
}

#[test]
fn processes_read_their_native_content_and_leave_nothing_behind() {
    let setting = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let first = setting("SEED").unwrap_or(0);
    for seed in first..first + setting("SEEDS").unwrap_or(20) {
        println!("seed {seed}");
        let (mut world, mut random) = (World::new(LIMIT), Random(seed << 32));
        let free = world.sectors.free_count();
        world.spawn(0..2 * PAGES);
        (0..600).for_each(|_| step(&mut world, &mut random));
        world.end_removal();
        for id in world.processes.keys().copied().collect::<Vec<_>>() {
            (0..2 * PAGES).for_each(|page| world.touch(id, page, None));
            assert_eq!(world.job.space(id).counts().resident, world.processes[&id].present.len() as u64);
            assert!(world.job.charged() <= LIMIT);
            world.kill(id);
        }
        while world.complete_load(0) {}
        while !world.job.slots.is_swept() {
            world.reclaim();
        }
        assert!(world.fetched > LIMIT);
        assert_eq!((world.job.charged(), world.job.slots.live_count(), world.sectors.free_count()), (0, 0, free));
    }
}

#[test]
fn children_share_resident_pages_and_slots() {
    let mut world = World::new(LIMIT);
    let parent = world.spawn(0..PAGES);
    (0..PAGES).for_each(|page| world.touch(parent, page, Some(page + 1)));
    let charged = world.job.charged();
    let children: Vec<_> = (0..6).map(|_| world.fork(parent)).collect();
    assert_eq!(world.job.charged(), charged);
    world.kill(parent);
    for child in children {
        (0..PAGES).for_each(|page| world.touch(child, page, None));
    }
    assert_eq!(world.written, PAGES);
}

#[test]
fn idle_process_yields_its_memory() {
    let mut world = World::new(LIMIT);
    let [idle, busy] = [(); 2].map(|()| world.spawn(0..PAGES));
    for id in [idle, busy] {
        (0..PAGES).for_each(|page| world.touch(id, page, Some(page + 1)));
    }
    assert_eq!(world.job.space(idle).counts().resident, 0);
}

#[test]
fn scans_fault_once_for_a_block_and_sparse_touches_bring_one_page() {
    let (pages, mut world) = (1 << 16, World::new(1 << 14));
    let id = world.spawn(0..1 << 30);
    (0..pages).chain(0..pages).chain((0..pages).rev()).for_each(|page| world.touch(id, page, Some(page + 1)));
    assert!(world.faults < 3 * pages / 60 && world.fetched < 2 * pages, "{} {}", world.faults, world.fetched);
    world.change(id, Event::Remove(0..2 * pages));
    (0..1000).for_each(|index| world.touch(id, 17 * index, Some(1)));
    assert_eq!(world.job.resident(), 1000);
}

#[test]
fn paging_starts_when_all_reservations_exceed_the_limit() {
    let mut world = World::new(LIMIT);
    let first = world.spawn(0..1);
    world.job.reserve(first, LIMIT / 2);
    let second = world.fork(first);
    world.kill(first);
    world.fork(second);
    assert!(!world.job.start_if_due(0));
    world.fork(second);
    assert_eq!((world.job.start_if_due(0), world.job.start_if_due(0), world.job.phase()), (true, false, Phase::Paging));
}

#[test]
fn each_snapshot_of_rewritten_memory_is_charged() {
    let mut world = World::new(LIMIT);
    let parent = world.spawn(0..128);
    for version in 1..=4 {
        (0..128).for_each(|page| world.touch(parent, page, Some(version)));
        world.fork(parent);
    }
    assert_eq!(world.job.charged(), 4 * 128);
}

#[test]
fn random_reads_bring_neighbours_only_if_the_working_set_fits() {
    let limit = 1 << 15;
    let pages_per_fault = |working_set: u64| {
        let (mut world, mut random) = (World::new(limit), Random(0));
        let id = world.spawn(0..4 * limit);
        (0..4 * limit).for_each(|page| world.touch(id, page, Some(page + 1)));
        let mut read = |world: &mut World, count| {
            (world.faults, world.fetched) = (0, 0);
            for _ in 0..count {
                world.touch(id, random.below(working_set), None);
                while world.complete_load(0) {}
            }
        };
        read(&mut world, if working_set > limit { 2 * limit } else { 0 });
        read(&mut world, 2 * limit);
        world.fetched as f64 / world.faults as f64
    };
    let (fitting, thrashing) = (pages_per_fault(limit / 2), [limit * 3 / 2, 4 * limit].map(pages_per_fault));
    assert!(fitting > 4.0 && thrashing.iter().all(|pages| *pages < 1.5), "{fitting} {thrashing:?}");
}

#[test]
fn brief_pins_do_not_raise_the_limit() {
    let mut world = World::new(LIMIT);
    let id = world.spawn(0..4 * PAGES);
    for page in 0..4 * PAGES {
        world.touch(id, page, Some(1));
        if page % 400 == 0 {
            world.begin_removal(u64::MAX);
        }
        assert!(world.job.charged() <= LIMIT);
    }
}

#[test]
fn retries_do_not_starve_other_victims() {
    let mut world = World::new(4 * LIMIT);
    let id = world.spawn(0..PAGES);
    (0..PAGES).for_each(|page| world.touch(id, page, Some(1)));
    world.job.budget.limit = LIMIT;
    for _ in 0..400 {
        world.job.retry_unevictable(id);
        world.begin_removal(u64::MAX);
    }
    assert!(world.job.capacity() > 0);
}

#[test]
fn large_mapping_frees_its_budget_at_once_and_its_storage_in_steps() {
    let (pages, mut world) = (1 << 15, World::new(LIMIT));
    let id = world.spawn(0..pages);
    (0..pages).for_each(|page| world.touch(id, page, Some(page + 1)));
    world.change(id, Event::Unmap(0..pages));
    assert_eq!((world.job.charged(), world.job.evicted()), (0, 0));
    while let before @ 1.. = world.job.slots.live_count() {
        world.reclaim();
        assert!((1..=2048).contains(&(before - world.job.slots.live_count())));
    }
}

#[test]
fn one_fault_brings_its_block_only_while_blocks_are_used_whole() {
    let (blocks, mut world) = (1024, World::new(1 << 14));
    let id = world.spawn(0..1 << 30);
    let mut visit = |pages: u64| {
        (world.faults, world.fetched) = (0, 0);
        for block in (0..blocks).map(|step| step * 389 % blocks * 2) {
            (0..pages).for_each(|step| world.touch(id, block * 64 + (step * 37 + 5) % 64, Some(block + 1)));
        }
        (world.faults, world.fetched)
    };
    let ((new, _), (evicted, _), (_, fetched)) = (visit(64), visit(64), visit(1));
    assert!(new < 3 * blocks && evicted < 2 * blocks && fetched < 8 * blocks, "{new} {evicted} {fetched}");
}
