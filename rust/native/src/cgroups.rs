//! The memory cgroups of this process, for `weft.dataplane.cgroups`.

use std::path::PathBuf;

use pyo3::prelude::*;
use weft_sys::cgroups::{self, Cgroup};

/// The folder of each memory cgroup that is visible below `root`, and whether it has version 2.
#[pyfunction]
pub fn memory_cgroups(root: PathBuf) -> Vec<(PathBuf, bool)> {
    let visible = cgroups::memory_cgroups(&root).into_iter().filter(|cgroup| cgroup.folder.exists());
    visible.map(|cgroup| (cgroup.folder, cgroup.is_version_2)).collect()
}

/// A cgroup's limit, and what it uses and the kernel cannot take back, in bytes.
#[pyfunction]
pub fn measure_cgroup(folder: PathBuf, is_version_2: bool) -> (Option<u64>, u64) {
    let cgroup = Cgroup { folder, is_version_2 };
    (cgroup.limit(), cgroup.used())
}

/// The bytes of cached files in a cgroup that processes map.
#[pyfunction]
pub fn measure_mapped_files(folder: PathBuf, is_version_2: bool) -> u64 {
    Cgroup { folder, is_version_2 }.mapped()
}
