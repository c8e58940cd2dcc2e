//! Finds and measures the memory cgroups of this process. Their files differ between versions 1 and 2, and a machine may
//! use both at once. systemd and all container runtimes mount them in `/sys/fs/cgroup`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// So much of a cgroup's kernel memory is taken for pipes, sockets and the like.
const KERNEL_OBJECTS_BYTES: u64 = 16 << 20;

/// A memory cgroup.
pub struct Cgroup {
    /// Where its files are.
    pub folder: PathBuf,
    /// Whether it belongs to the unified hierarchy.
    pub is_version_2: bool,
}

/// The names of a cgroup's files and of the numbers in them.
struct Names {
    /// Files with limits. The kernel slows a group down at `memory.high`, and kills a process of it at the other.
    limits: &'static [&'static str],
    usage: &'static str,
    /// What `memory.stat` calls the memory that the kernel takes back before it kills: cached files, mostly.
    reclaimable: &'static [&'static str],
    /// What it calls the cached files that processes map.
    mapped: &'static str,
}

const VERSION_1: Names = Names {
    limits: &["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    reclaimable: &["total_inactive_file", "total_active_file"],
    mapped: "total_mapped_file",
};
const VERSION_2: Names = Names {
    limits: &["memory.max", "memory.high"],
    usage: "memory.current",
    reclaimable: &["inactive_file", "active_file", "slab_reclaimable"],
    mapped: "file_mapped",
};

/// The memory cgroups of this process according to the files below `root`, each followed by its ancestors.
///
/// In a container the path may be the host's. Then only the last folder exists, and is the container's own cgroup.
pub fn memory_cgroups(root: &Path) -> Vec<Cgroup> {
    let mount = root.join("sys/fs/cgroup");
    let table = std::fs::read(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut found = Vec::new();
    for line in table.split(|byte| *byte == b'\n') {
        // Each line is `number:controllers:path`; version 2 names no controllers.
        let fields: Vec<_> = line.splitn(3, |byte| *byte == b':').collect();
        let [_, controllers, path] = fields[..] else { continue };
        let is_version_2 = controllers.is_empty();
        let top = if is_version_2 {
            mount.clone()
        } else if controllers == b"memory" {
            mount.join("memory")
        } else if controllers.split(|byte| *byte == b',').any(|controller| controller == b"memory") {
            // Controllers that are mounted together mostly have a link under each of their names too.
            let together = mount.join(OsStr::from_bytes(controllers));
            if together.exists() { together } else { mount.join("memory") }
        } else {
            continue;
        };
        let group = top.join(OsStr::from_bytes(path.strip_prefix(b"/").unwrap_or(path)));
        let folders = group.ancestors().take_while(|folder| folder.starts_with(&top));
        found.extend(folders.map(|folder| Cgroup { folder: folder.to_owned(), is_version_2 }));
    }
    found
}

impl Cgroup {
    /// Its lowest limit in bytes. Without one, version 1 has a huge number, and version 2 `None`.
    pub fn limit(&self) -> Option<u64> {
        let limits = self.names().limits.iter().filter_map(|name| self.read(name).trim().parse().ok());
        limits.chain(self.hidden_limit()).min()
    }

    /// What it uses, without what the kernel takes back when the group needs memory. A container that has read many
    /// files is at its limit by the kernel's count, and yet has nearly all of its memory.
    pub fn used(&self) -> u64 {
        let statistics = self.read("memory.stat");
        let reclaimable: u64 = self.names().reclaimable.iter().filter_map(|name| number_in(&statistics, name)).sum();
        self.number(self.names().usage).saturating_sub(reclaimable + self.kernel_caches())
    }

    /// The part of its cached files that processes map, such as their code.
    pub fn mapped(&self) -> u64 {
        number_in(&self.read("memory.stat"), self.names().mapped).unwrap_or(0)
    }

    /// Version 1 has only the sum of a cgroup's kernel memory. Version 2 has no such file.
    fn kernel_caches(&self) -> u64 {
        match self.number("memory.kmem.usage_in_bytes").saturating_sub(KERNEL_OBJECTS_BYTES) {
            0 => 0,
            bytes => caches_in(bytes, &std::fs::read_to_string("/proc/meminfo").unwrap_or_default()),
        }
    }

    fn number(&self, name: &str) -> u64 {
        self.read(name).trim().parse().unwrap_or(0)
    }

    /// The limit of the ancestors that a container does not show above this cgroup. Only version 1 tells it.
    fn hidden_limit(&self) -> Option<u64> {
        if self.folder.with_file_name(self.names().usage).exists() {
            return None;
        }
        number_in(&self.read("memory.stat"), "hierarchical_memory_limit")
    }

    fn names(&self) -> &'static Names {
        if self.is_version_2 { &VERSION_2 } else { &VERSION_1 }
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.join(name)).unwrap_or_default()
    }
}

/// How much of some kernel memory is caches, such as that of file names, even if it includes all page tables and stacks of the machine.
fn caches_in(kernel_bytes: u64, meminfo: &str) -> u64 {
    let field = |name| number_in(meminfo, name).unwrap_or(0) << 10;
    kernel_bytes.saturating_sub(field("PageTables:") + field("KernelStack:")).min(field("SReclaimable:"))
}

/// The number behind `name` in lines of names and numbers.
pub(crate) fn number_in(lines: &str, name: &str) -> Option<u64> {
    let mut words = lines.lines().map(str::split_whitespace);
    words.find_map(|mut line| (line.next()? == name).then(|| line.next())?)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_tables_are_no_caches() {
        let meminfo = "SReclaimable: 500 kB\nKernelStack: 10 kB\nPageTables: 90 kB\n";
        assert_eq!([50, 300, 900].map(|kib| caches_in(kib << 10, meminfo) >> 10), [0, 200, 500]);
    }
}
