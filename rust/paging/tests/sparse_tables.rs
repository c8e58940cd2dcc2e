//! The tables of a window take memory only where they are used. This measures the whole process, so it has a file of its own.

use weft_paging::eviction::{EvictionPolicy, FarthestFirst};
use weft_paging::residency::{BLOCK_PAGES, Residency};

fn anonymous_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("Linux 4.5");
    line.trim_end_matches("kB").trim().parse().expect("a number")
}

#[test]
fn empty_window_of_4_tib_takes_little_memory() {
    const PAGES: u64 = 1 << 30;
    let before = anonymous_kib();
    let (resident, mut policy) = (Residency::new(PAGES), FarthestFirst::new(PAGES / BLOCK_PAGES));
    resident.add(7, 1);
    policy.arrived(7);
    // One bit for each page is 128 MiB. The margin is for transparent huge pages.
    let grown = anonymous_kib().saturating_sub(before);
    assert!(grown < 32 << 10, "{grown} KiB");
    assert_eq!((resident.bits(7), policy.next()), (1, Some(7)));
}
