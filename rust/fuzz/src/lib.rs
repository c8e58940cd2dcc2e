//! A seeded mutation fuzzer, for the tests of other crates. Their names begin with `fuzz`, by which `make fuzz` finds them.
//!
//! `SEED` says where to begin, and `SEEDS` how many inputs to try. With `FUZZ_SECONDS`, a test runs until the process has used that
//! much CPU time instead, so run one test at a time.

mod allocations;
mod mutations;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

pub use mutations::Random;
use rustix::time::{ClockId, clock_gettime};

const SEEDS_BY_DEFAULT: u64 = 5_000;
/// What parsing one input of a few kilobytes may allocate in all.
const ALLOCATED_BYTES_MAX: usize = 16 << 20;
/// For one input, of which most take microseconds. Other threads and processes do not add to it.
const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// The seeds that the environment asks for, or else `count` from 0.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let first = number("SEED").unwrap_or(0);
    let end = first + number("SEEDS").unwrap_or(count);
    let deadline =
        number("FUZZ_SECONDS").map(|seconds| cpu_time(ClockId::ProcessCPUTime) + Duration::from_secs(seconds));
    (first..)
        .take_while(move |seed| deadline.map_or(*seed < end, |deadline| cpu_time(ClockId::ProcessCPUTime) < deadline))
}

/// Gives `parse` mutations of the `valid` inputs.
///
/// # Panics
/// With the seed and the input, if `parse` panics, or takes too much memory or time.
pub fn fuzz(valid: &[Vec<u8>], mut parse: impl FnMut(&[u8])) {
    let mut count = 0_u64;
    for seed in seeds(SEEDS_BY_DEFAULT) {
        let input = Random(seed).mutation_of(valid);
        let allocated_before = allocations::total_bytes();
        let time_before = cpu_time(ClockId::ThreadCPUTime);
        let has_returned = catch_unwind(AssertUnwindSafe(|| parse(&input))).is_ok();
        assert!(has_returned, "seed {seed} panics: {input:02x?}");
        let allocated = allocations::total_bytes().wrapping_sub(allocated_before);
        assert!(allocated <= ALLOCATED_BYTES_MAX, "seed {seed} allocates {allocated} bytes: {input:02x?}");
        assert!(
            cpu_time(ClockId::ThreadCPUTime) - time_before <= CPU_TIME_MAX,
            "seed {seed} takes too long: {input:02x?}"
        );
        count += 1;
    }
    let test = std::thread::current();
    println!(
        "{}: {count} inputs, {} s of CPU",
        test.name().unwrap_or("fuzz"),
        cpu_time(ClockId::ThreadCPUTime).as_secs()
    );
}

fn cpu_time(clock: ClockId) -> Duration {
    clock_gettime(clock).try_into().expect("it is not negative")
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::fuzz;

    #[test]
    #[should_panic(expected = "panics")]
    fn unchecked_index_is_found() {
        fuzz(&[vec![0; 8]], |bytes| _ = black_box(bytes[7]));
    }

    #[test]
    #[should_panic(expected = "allocates")]
    fn trusted_length_is_found() {
        fuzz(&[vec![0; 8]], |bytes| {
            black_box(Vec::<u8>::with_capacity(usize::from(*bytes.first().unwrap_or(&0)) << 18));
        });
    }
}
