//! What kind of memory a program has mapped at some addresses.

use std::io::{self, BufRead};

use crate::memory::{PAGE_BYTES, Span};
use crate::watched::bounds;

/// What the mappings of a range are like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MappingKind {
    /// The size of their pages; `None` if they differ in that. Transparent huge pages do not count.
    pub page_bytes: Option<usize>,
    /// Whether any is `MAP_SHARED`.
    pub is_shared: bool,
    /// Whether any is locked.
    pub is_locked: bool,
    /// Whether any has pages in swap.
    pub has_swapped: bool,
}

impl MappingKind {
    /// Examines the mappings that overlap `span`.
    ///
    /// # Errors
    /// `/proc` cannot be read.
    pub fn of(span: Span) -> io::Result<Self> {
        let (first, end) = (span.base() as usize, (span.base() as usize).saturating_add(span.len()));
        let (mut sizes, mut flags, mut is_inside) = (Vec::new(), String::new(), false);
        let mut has_swapped = false;
        for line in io::BufReader::new(std::fs::File::open("/proc/self/smaps")?).split(b'\n') {
            let line = line.map(|line| String::from_utf8_lossy(&line).into_owned())?;
            match (bounds(&line), line.split_once(':')) {
                (Some((start, _)), _) if start >= end => break,
                (Some((_, last)), _) => is_inside = first < last,
                (_, Some(("KernelPageSize", size))) if is_inside => {
                    sizes.extend(size.trim_end_matches("kB").trim().parse().map(|kibibytes: usize| kibibytes << 10));
                }
                (_, Some(("VmFlags", more))) if is_inside => flags += more,
                (_, Some(("Swap", size))) if is_inside => has_swapped |= size.trim() != "0 kB",
                _ => {}
            }
        }
        sizes.dedup();
        let has = |wanted| flags.split_ascii_whitespace().any(|flag| flag == wanted);
        let page_bytes = (sizes.len() < 2).then(|| sizes.pop().unwrap_or(PAGE_BYTES));
        Ok(Self { page_bytes, is_shared: has("ms"), is_locked: has("lo"), has_swapped })
    }
}
