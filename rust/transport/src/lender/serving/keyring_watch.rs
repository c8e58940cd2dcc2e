//! Applies a rotation of the secret to what a server has open. New connections and requests check the keyring themselves.

use std::time::Duration;

use super::loops::Loops;
use super::server_state::Shared;

/// How often it is checked. `weft secret rotate` waits longer than this after each phase.
pub(super) const KEYRING_CHECK: Duration = Duration::from_secs(1);

/// The serial numbers that were accepted at the last check.
pub(super) struct KeyringWatch(Vec<u64>);

impl KeyringWatch {
    pub fn new(shared: &Shared) -> Self {
        Self(shared.identity.keyring.accepted().iter().map(|keys| keys.serial).collect())
    }

    pub fn check(&mut self, shared: &Shared, loops: &Loops) {
        shared.identity.keyring.reload();
        let before = std::mem::replace(self, Self::new(shared));
        if before.0 != self.0 {
            shared.store.rekey(before.0[0] != self.0[0]);
            loops.revoke();
        }
    }
}
