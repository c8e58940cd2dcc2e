//! The keys that a process derives from the cluster's secret, which can be rotated while it runs.
//!
//! A keyring has the text of `weft/model/keyring.py`: the phase of the newest secret, then every secret in hex, oldest
//! first. A client proves the current secret and names its serial number. A server accepts two during a rotation.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use weft_sys::lock::{MutexExt, RwLockExt};
use weft_sys::secret_files;
use weft_wire::{Grant, GrantError, from_hex, grant_key, hello_key, serial_of_secret};

use crate::{Derived, Tls};

/// One secret, and what is derived from it.
pub struct Keys {
    /// How many rotations preceded it.
    pub serial: u64,
    /// The secret itself.
    pub secret: Vec<u8>,
    pub(crate) hello_key: [u8; 32],
    grant_key: [u8; 32],
    tls: OnceLock<Tls>,
}

impl Keys {
    fn new(secret: &[u8]) -> Arc<Self> {
        Arc::new(Self {
            serial: serial_of_secret(secret),
            secret: secret.to_vec(),
            hello_key: hello_key(secret),
            grant_key: grant_key(secret),
            tls: OnceLock::new(),
        })
    }

    pub(crate) fn tls(&self) -> &Tls {
        if let Some(tls) = self.tls.get() {
            return tls;
        }
        // Outside `get_or_init`, which would block a child forever if it were forked meanwhile.
        let tls = Derived::tls_of_member(&self.hello_key);
        self.tls.get_or_init(|| tls)
    }
}

/// How far the newest secret has replaced the one before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Accept,
    Use,
    Retire,
}

struct Secrets {
    /// Oldest first. There are at least two before [`Phase::Retire`].
    all: Vec<Arc<Keys>>,
    phase: Phase,
}

impl Secrets {
    fn parse(text: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(text).ok()?.split_whitespace();
        let phase = match words.next()? {
            "accept" | "present" => Phase::Accept,
            "use" => Phase::Use,
            "retire" => Phase::Retire,
            _ => return None,
        };
        let all: Vec<_> = words.map(|word| Some(Keys::new(&from_hex(word)?))).collect::<Option<_>>()?;
        (all.len() > usize::from(phase != Phase::Retire)).then_some(Self { all, phase })
    }

    fn progress(&self) -> (u64, Phase) {
        (self.all[self.all.len() - 1].serial, self.phase)
    }

    fn current(&self) -> &Arc<Keys> {
        &self.all[self.all.len() - if self.phase == Phase::Accept { 2 } else { 1 }]
    }

    fn accepted(&self) -> &[Arc<Keys>] {
        &self.all[self.all.len() - if self.phase == Phase::Retire { 1 } else { 2 }..]
    }
}

/// The secrets of one cluster, as this process knows them. It only ever advances.
pub struct Keyring {
    initial: Arc<Keys>,
    secrets: RwLock<Secrets>,
    /// A copy that every request checks without a lock.
    oldest_accepted: AtomicU64,
    file: RwLock<Option<PathBuf>>,
}

impl Keyring {
    /// A keyring with one secret.
    pub fn new(secret: &[u8]) -> Arc<Self> {
        let initial = Keys::new(secret);
        Arc::new(Self {
            oldest_accepted: AtomicU64::new(initial.serial),
            secrets: RwLock::new(Secrets { all: vec![Arc::clone(&initial)], phase: Phase::Retire }),
            initial,
            file: RwLock::default(),
        })
    }

    /// The keyring that this whole process shares among the users of this secret.
    pub fn of_process(secret: &[u8]) -> Arc<Self> {
        static KEYRINGS: Mutex<Vec<Arc<Keyring>>> = Mutex::new(Vec::new());
        let mut keyrings = KEYRINGS.lock_unpoisoned();
        if let Some(known) = keyrings.iter().find(|known| known.initial.secret == secret) {
            return Arc::clone(known);
        }
        let new = Self::new(secret);
        keyrings.push(Arc::clone(&new));
        new
    }

    /// Adopts a keyring's text if that continues this one, and returns whether it did. Any other text is ignored: it
    /// takes the secret to write one that counts.
    pub fn update(&self, text: &[u8]) -> bool {
        let Some(new) = Secrets::parse(text) else { return false };
        let continues = |old: &Secrets| {
            new.progress() > old.progress() && new.all.iter().any(|keys| keys.secret == self.initial.secret)
        };
        // Usually nothing has changed, and a child that is forked meanwhile must not inherit a write lock.
        if !continues(&self.secrets.read_unpoisoned()) {
            return false;
        }
        let mut secrets = self.secrets.write_unpoisoned();
        if continues(&secrets) {
            self.oldest_accepted.store(new.accepted()[0].serial, Ordering::SeqCst);
            *secrets = new;
        }
        true
    }

    /// Reads this file now, and at each [`Self::reload`]. It need not exist yet.
    pub fn follow(&self, path: PathBuf) {
        if self.file.read_unpoisoned().as_ref() != Some(&path) {
            *self.file.write_unpoisoned() = Some(path);
        }
        self.reload();
    }

    /// Reads the file that it follows, if any.
    pub fn reload(&self) {
        let path = self.file.read_unpoisoned().clone();
        if let Some((text, _)) = path.and_then(|path| secret_files::read(&path).ok()) {
            self.update(&text);
        }
    }

    /// The keys that this process proves and signs with.
    pub fn current(&self) -> Arc<Keys> {
        Arc::clone(self.secrets.read_unpoisoned().current())
    }

    /// The keys that peers may use, oldest first.
    pub fn accepted(&self) -> Vec<Arc<Keys>> {
        self.secrets.read_unpoisoned().accepted().to_vec()
    }

    /// The keys for a peer that names this serial number. If it is not accepted, they make its handshake fail.
    pub(crate) fn for_peer(&self, serial: u64) -> Arc<Keys> {
        let secrets = self.secrets.read_unpoisoned();
        Arc::clone(secrets.accepted().iter().find(|keys| keys.serial == serial).unwrap_or_else(|| secrets.current()))
    }

    /// Whether the secret with this serial number is no longer accepted.
    #[inline]
    pub fn is_retired(&self, serial: u64) -> bool {
        serial < self.oldest_accepted.load(Ordering::SeqCst)
    }

    /// Whether the cluster has had more than one secret.
    pub(crate) fn is_rotated(&self) -> bool {
        self.secrets.read_unpoisoned().progress().0 > 0
    }

    /// Signs a grant.
    pub fn mint(&self, grant: &Grant) -> Vec<u8> {
        grant.mint(&self.current().grant_key)
    }

    /// Decodes a grant that was signed with an accepted secret.
    ///
    /// # Errors
    /// As [`Grant::verify`].
    pub fn verify(&self, grant: &[u8]) -> Result<Grant, GrantError> {
        let secrets = self.secrets.read_unpoisoned();
        let mut results = secrets.accepted().iter().map(|keys| Grant::verify(grant, &keys.grant_key));
        results.find(|result| *result != Err(GrantError::Forged)).unwrap_or(Err(GrantError::Forged))
    }

    /// A grant that this process holds, signed again if it is from before a rotation. So no fault waits for a new one.
    pub fn refresh(&self, grant: &[u8]) -> Vec<u8> {
        let secrets = self.secrets.read_unpoisoned();
        let current = secrets.current();
        if current.serial == 0 || Grant::verify(grant, &current.grant_key).is_ok() {
            return grant.to_vec();
        }
        let mut earlier = secrets.all.iter().rev().filter(|keys| keys.serial < current.serial);
        let held = earlier.find_map(|keys| Grant::verify(grant, &keys.grant_key).ok());
        held.map_or_else(|| grant.to_vec(), |held| held.mint(&current.grant_key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_keyrings() {
        weft_fuzz::fuzz(&[b"accept\n6162\n6364\n".to_vec(), b"retire\n6162\n".to_vec()], |text| {
            if let Some(secrets) = Secrets::parse(text) {
                assert!(secrets.accepted().iter().any(|keys| Arc::ptr_eq(keys, secrets.current())));
            }
        });
    }
}
