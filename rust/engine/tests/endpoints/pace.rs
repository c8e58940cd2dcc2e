//! Measures transfers between local peers. A tool, not a test:
//! `cargo test --release -p weft-engine --test endpoints -- pace --ignored --nocapture`.
//!
//! It reads memory that Weft allocated (mapped here) and memory that was registered (copied by the kernel). Each is
//! shown beside its lower bound: a plain copy within this process, and the kernel's copy alone. "Hot" reads the same
//! bytes again and again; "scanning" goes through 64 MiB on both sides. The four measurements alternate, so that their
//! ratios hold even if the machine's speed changes.

use std::time::Instant;

use crate::world::*;
use weft_engine::Direction;
use weft_sys::local_peer::{Remote, read_memory};
use weft_sys::memory::Span;

const SCAN_BYTES: usize = 64 << 20;
const ROUNDS: usize = 7;

/// The median time of `count` calls in nanoseconds; each call gets its position in the scan.
fn p50(count: usize, step: usize, hot: bool, mut call: impl FnMut(usize)) -> u64 {
    let slots = SCAN_BYTES / step;
    let mut took: Vec<u64> = (0..count)
        .map(|index| {
            let at = if hot { 0 } else { index % slots * step };
            let started = Instant::now();
            call(at);
            u64::try_from(started.elapsed().as_nanos()).unwrap()
        })
        .collect();
    took.sort_unstable();
    took[took.len() / 2]
}

fn middle(mut samples: Vec<u64>) -> u64 {
    samples.sort_unstable();
    samples[samples.len() / 2]
}

#[test]
#[ignore = "a measurement"]
fn show_local_peer_read_latency() {
    let pair = pair_with(true);
    let mut registered = pattern(SCAN_BYTES, 1);
    let (registration, by_kernel) = advertise(&pair.owner, &mut registered, true);
    let allocated = pair.owner.allocate(SCAN_BYTES).unwrap();
    allocated.span().copy_from(&registered);
    let (lent, mapped) = advertise_span(&pair.owner, allocated.span(), true);
    let mut target = vec![1; SCAN_BYTES];
    let whole = Span::of(&mut target);
    let own = i32::try_from(std::process::id()).unwrap();
    let source = Span::of_const(&registered);
    println!("     bytes          mapped      floor: a copy     by the kernel   floor: its copy");
    for size in [4096, 65_536, 1 << 20] {
        for hot in [true, false] {
            let count = (4_000_000 / size).clamp(300, 4_000);
            let into = |at: usize| whole.part(at, size).unwrap();
            let read = |advert, at: usize| {
                let parts =
                    [weft_engine::Part { advert: std::sync::Arc::clone(advert), offset: at as u64, span: into(at) }];
                pair.other.move_now(&pair.to_owner, Direction::Read, &parts, soon()).unwrap();
            };
            let mut took: [Vec<u64>; 4] = Default::default();
            for _ in 0..ROUNDS {
                took[0].push(p50(count, size, hot, |at| read(&mapped, at)));
                took[1].push(p50(count, size, hot, |at| source.part(at, size).unwrap().copy_span_to(into(at))));
                took[2].push(p50(count, size, hot, |at| read(&by_kernel, at)));
                took[3].push(p50(count, size, hot, |at| {
                    let from = [Remote { base: registered.as_ptr() as u64 + at as u64, length: size }];
                    read_memory(own, &from, &[into(at)]).unwrap();
                }));
            }
            let columns: Vec<String> = took
                .into_iter()
                .map(|samples| {
                    let ns = middle(samples);
                    format!("{ns:>7} ns {:>4.1}", size as f64 / ns as f64)
                })
                .collect();
            println!("{size:>8} {:>4}  {} GB/s", if hot { "hot" } else { "walk" }, columns.join("   "));
        }
    }
    pair.owner.release(registration).unwrap();
    pair.owner.release(lent).unwrap();
}
