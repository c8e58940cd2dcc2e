//! This process's mappings, as the kernel lists them.

use std::ffi::CStr;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;

use rustix::fs::{Mode, OFlags};

/// Without `/proc` or a free descriptor, there are none.
fn lines_of(path: &CStr) -> impl Iterator<Item = Vec<u8>> {
    let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(File::from);
    file.into_iter().flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok))
}

fn addresses_in(line: &[u8]) -> Option<Range<u64>> {
    let (start, end) = str::from_utf8(line.split(|byte| *byte == b' ').next()?).ok()?.split_once('-')?;
    Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
}

/// Their parts in a range, in ascending order.
pub fn within(range: &Range<u64>) -> Vec<Range<u64>> {
    let all = lines_of(c"/proc/thread-self/maps").filter_map(|line| addresses_in(&line));
    all.map(|each| each.start.max(range.start)..each.end.min(range.end)).filter(|part| !part.is_empty()).collect()
}

/// Each, and whether it has `MADV_WIPEONFORK`. The kernel scans the page tables for this.
pub fn with_wiping() -> Vec<(Range<u64>, bool)> {
    let (mut found, mut addresses) = (Vec::new(), None);
    for line in lines_of(c"/proc/thread-self/smaps") {
        match line.strip_prefix(b"VmFlags:") {
            Some(flags) => found.extend(addresses.take().map(|it| (it, flags.windows(3).any(|flag| flag == b" wf")))),
            None => addresses = addresses.or_else(|| addresses_in(&line)),
        }
    }
    found
}
