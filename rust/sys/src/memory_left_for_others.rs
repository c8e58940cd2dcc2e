//! How much memory this process may use: the machine's, or its cgroup's if that is less.
//!
//! A container sees the whole machine's memory in `/proc/meminfo`, but is killed if it uses that much. Its own limit is
//! in its cgroup or in one above it.

use std::path::Path;

use crate::cgroups::{memory_cgroups, number_in};

/// Memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// The total available to this process.
    pub total: u64,
    /// How much could be allocated without evicting anything but cached files.
    pub available: u64,
}

/// The part of all memory that Weft leaves free, for what the programs and the kernel need next.
const MARGIN_PART: u64 = 32;
const MARGIN_MIN: u64 = 16 << 20;
const MARGIN_MAX: u64 = 512 << 20;

impl Memory {
    /// What should stay free for others.
    pub fn margin(self) -> u64 {
        (self.total / MARGIN_PART).clamp(MARGIN_MIN, MARGIN_MAX)
    }

    /// How much Weft may still allocate: all that is available, except the margin.
    pub fn spare(self) -> u64 {
        self.available.saturating_sub(self.margin())
    }
}

/// The smallest limit that applies to this process, according to the files below `root`; `None` if the kernel does not
/// say.
pub fn memory(root: &Path) -> Option<Memory> {
    let report = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let field = |name: &str| number_in(&report, name).map(|kibibytes| kibibytes << 10);
    let total = field("MemTotal:")?;
    let mut found = Memory { total, available: total.min(field("MemAvailable:")? + reclaimable_arc_bytes(root)) };
    let machine = found.total;
    for cgroup in memory_cgroups(root) {
        if let Some(limit) = cgroup.limit().filter(|limit| *limit < machine) {
            found.total = found.total.min(limit);
            found.available = found.available.min(limit.saturating_sub(cgroup.used()));
        }
    }
    Some(found)
}

/// What ZFS's cache, the ARC, gives back when programs need memory. The kernel counts all of it as used.
fn reclaimable_arc_bytes(root: &Path) -> u64 {
    let report = std::fs::read_to_string(root.join("proc/spl/kstat/zfs/arcstats")).unwrap_or_default();
    // Each line is a name, a type and a value.
    let field = |name: &str| {
        let line = report.lines().find(|line| line.split_whitespace().next() == Some(name))?;
        line.split_whitespace().nth(2)?.parse::<u64>().ok()
    };
    field("size").zip(field("c_min")).map_or(0, |(size, least)| size.saturating_sub(least))
}

/// The share of the last ten seconds in which a program waited for memory; 0 if the kernel does not say.
///
/// In a container, the top cgroup is the container's own, while `/proc` tells of the whole host.
pub fn stalled(root: &Path) -> f64 {
    let percent = ["sys/fs/cgroup/memory.pressure", "proc/pressure/memory"].iter().find_map(|name| {
        // The first line is like `some avg10=1.50 avg60=0.80 ...`.
        let lines = std::fs::read_to_string(root.join(name)).ok()?;
        lines.split_whitespace().find_map(|word| word.strip_prefix("avg10="))?.parse::<f64>().ok()
    });
    percent.unwrap_or(0.0) / 100.0
}

/// The swap space to which the kernel can move this process's memory. It is 0 in a cgroup with a limit, where swapping
/// is mostly forbidden. zram does not count: it is memory too, and lent pages may not compress.
pub fn free_swap_bytes(root: &Path, memory: Memory) -> u64 {
    let report = std::fs::read_to_string(root.join("proc/meminfo")).unwrap_or_default();
    let field = |name: &str| number_in(&report, name).unwrap_or(0) << 10;
    if memory.total < field("MemTotal:") { 0 } else { field("SwapFree:").saturating_sub(free_zram_bytes(root)) }
}

fn free_zram_bytes(root: &Path) -> u64 {
    let areas = std::fs::read_to_string(root.join("proc/swaps")).unwrap_or_default();
    // Each line is a path, a type, the size and the used part in KiB, and a priority.
    let free = |line: &str| {
        let [path, _, size, used, _] = line.split_whitespace().collect::<Vec<_>>()[..] else { return None };
        let is_zram = path.rsplit('/').next()?.strip_prefix("zram")?.parse::<u32>().is_ok();
        is_zram.then_some(size.parse::<u64>().ok()?.saturating_sub(used.parse().ok()?) << 10)
    };
    areas.lines().filter_map(free).sum()
}

/// The shared memory that this process has mapped and that is not swapped out; `None` if the kernel does not say.
pub fn own_shared_bytes() -> Option<u64> {
    Some(number_in(&std::fs::read_to_string("/proc/self/status").ok()?, "RssShmem:")? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arc_is_available_and_zram_is_not_swap() {
        let root = std::env::temp_dir().join(format!("weft-memory-{}", std::process::id()));
        std::fs::create_dir_all(root.join("proc/spl/kstat/zfs")).expect("a folder");
        for (name, content) in [
            ("meminfo", "MemTotal: 8000 kB\nMemAvailable: 1000 kB\nSwapFree: 700 kB\n"),
            ("spl/kstat/zfs/arcstats", "name type data\nc_min 4 1024000\nsize 4 4096000\nhdr_size 4 9\n"),
            ("swaps", "Filename Type Size Used Priority\n/dev/zram0 partition 600 100 100\n/swap file 200 0 -2\n"),
        ] {
            std::fs::write(root.join("proc").join(name), content).expect("a file");
        }
        let found = memory(&root).expect("it has the numbers");
        let swap_bytes = free_swap_bytes(&root, found);
        std::fs::remove_dir_all(root).expect("it is ours");
        assert_eq!((found.available, swap_bytes), (4000 << 10, 200 << 10));
    }

    #[test]
    fn limit_of_a_hidden_ancestor_applies() {
        let root = std::env::temp_dir().join(format!("weft-hidden-limit-{}", std::process::id()));
        for (name, content) in [
            ("proc/meminfo", "MemTotal: 8000 kB\nMemAvailable: 7000 kB\n"),
            ("proc/self/cgroup", "4:memory:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "4096\n"),
            ("sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 40960\n"),
        ] {
            std::fs::create_dir_all(root.join(name).with_file_name("")).expect("a folder");
            std::fs::write(root.join(name), content).expect("a file");
        }
        let found = memory(&root);
        std::fs::remove_dir_all(root).expect("it is ours");
        assert_eq!(found, Some(Memory { total: 40960, available: 36864 }));
    }

    #[test]
    fn memory_limit_is_known() {
        let memory = memory(Path::new("/")).expect("this kernel says");
        assert!(memory.total >= memory.available && memory.available > 1 << 20, "{memory:?}");
    }
}
