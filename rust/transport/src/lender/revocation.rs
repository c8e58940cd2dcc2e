//! Direct access to a server's memory, which does not pass through the server, and how it is revoked.
//!
//! A peer with a queue pair reads and writes by key, without running any of our code here. So before a right ends, the
//! [`Bypass`] that handed out the keys must revoke them. The end is confirmed only once the keys no longer work. If a
//! key cannot be revoked, the caller that ended the right is told that the memory may still be in use.

use std::sync::{Arc, RwLock};

use weft_sys::lock::RwLockExt;

/// Hands out direct access to memory, and revokes it.
pub trait Bypass: Send + Sync {
    /// Revokes all access to a region that was granted under a generation below `lowest`. Returns whether all of it is
    /// revoked.
    fn raise(&self, region_id: &str, lowest: u64) -> bool;

    /// Revokes all access to one extent, and releases its memory.
    fn release(&self, region_id: &str, index: u32);

    /// Blocks writes that `writer` sends over a connection older than `epoch`. Returns whether all of them are blocked.
    fn fence(&self, writer: u64, epoch: u64) -> bool;

    /// Other secrets are accepted now. If one `has_retired`, revokes all access: members ask for it again.
    fn rekey(&self, has_retired: bool);
}

/// All direct accesses that one store knows.
#[derive(Default)]
pub struct Bypasses(RwLock<Vec<Arc<dyn Bypass>>>);

impl Bypasses {
    pub(crate) fn add(&self, bypass: Arc<dyn Bypass>) {
        self.0.write_unpoisoned().push(bypass);
    }

    pub(crate) fn remove(&self, bypass: &Arc<dyn Bypass>) {
        self.0.write_unpoisoned().retain(|known| !Arc::ptr_eq(known, bypass));
    }

    /// Revokes all direct access to one extent.
    pub(crate) fn release(&self, region_id: &str, index: u32) {
        self.0.read_unpoisoned().iter().for_each(|bypass| bypass.release(region_id, index));
    }

    pub(crate) fn rekey(&self, has_retired: bool) {
        self.0.read_unpoisoned().iter().for_each(|bypass| bypass.rekey(has_retired));
    }

    /// Calls `ask` with every bypass, even if it failed for an earlier one. Returns whether all calls succeeded.
    pub(crate) fn all(&self, ask: impl Fn(&dyn Bypass) -> bool) -> bool {
        let known = self.0.read_unpoisoned();
        let unable = known.iter().filter(|bypass| !ask(bypass.as_ref())).count();
        unable == 0
    }
}

impl std::fmt::Debug for Bypasses {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bypasses").finish_non_exhaustive()
    }
}
