//! Every operation of the pager on the memory it serves, behind one trait.
//!
//! Addresses are those of the target process. [`SameProcess`] serves windows of the pager's own process. This is a
//! trait because a target in another process needs other means for some operations (`UFFDIO_MOVE` works only on the
//! caller's own memory).

use std::io;
use std::sync::Arc;

use weft_sys::memory::Span;
use weft_sys::uffd::{Halt, Uffd};

/// Operations on the served memory. All but `wake` and `protect` also wake the threads that wait for the pages
/// concerned.
pub trait Installer: Send + Sync {
    /// Copies `source` to missing pages; with `protect` they count as not written.
    ///
    /// # Errors
    /// How far it came, and why it stopped.
    fn copy(&self, address: u64, source: Span, protect: bool) -> Result<(), Halt>;

    /// Moves the pages of `source` to missing pages. They count as written.
    ///
    /// # Errors
    /// How far it came, and why it stopped.
    fn move_in(&self, address: u64, source: Span) -> Result<(), Halt>;

    /// Maps zeros at missing pages. They count as not written.
    ///
    /// # Errors
    /// How far it came, and why it stopped.
    fn zero(&self, address: u64, len: usize) -> Result<(), Halt>;

    /// Poisons missing pages: every touch raises SIGBUS.
    ///
    /// # Errors
    /// How far it came, and why it stopped.
    fn poison(&self, address: u64, len: usize) -> Result<(), Halt>;

    /// Wakes the threads that wait in the range; they try again.
    ///
    /// # Errors
    /// The range is invalid.
    fn wake(&self, address: u64, len: usize) -> io::Result<()>;

    /// Write-protects pages, or removes the protection.
    ///
    /// # Errors
    /// Why it failed.
    fn protect(&self, address: u64, len: usize, on: bool) -> Result<(), Halt>;

    /// Moves pages out of the target into missing pages of `into`. The target misses them from then on, and no
    /// concurrent write is lost.
    ///
    /// # Errors
    /// How far it came, and why it stopped: a pinned page stays.
    fn take_out(&self, address: u64, into: Span) -> Result<(), Halt>;
}

/// The installer for windows of this process.
#[derive(Clone, Debug)]
pub struct SameProcess {
    uffd: Arc<Uffd>,
}

impl SameProcess {
    /// Installs through `uffd`, which has registered the window (and the memory that pages are moved out to).
    pub fn new(uffd: Arc<Uffd>) -> Self {
        Self { uffd }
    }
}

impl Installer for SameProcess {
    fn copy(&self, address: u64, source: Span, protect: bool) -> Result<(), Halt> {
        self.uffd.copy(address, source, protect)
    }

    fn move_in(&self, address: u64, source: Span) -> Result<(), Halt> {
        self.uffd.shift(address, source.base() as u64, source.len())
    }

    fn zero(&self, address: u64, len: usize) -> Result<(), Halt> {
        self.uffd.zero(address, len)
    }

    fn poison(&self, address: u64, len: usize) -> Result<(), Halt> {
        self.uffd.poison(address, len)
    }

    fn wake(&self, address: u64, len: usize) -> io::Result<()> {
        self.uffd.wake(address, len)
    }

    fn protect(&self, address: u64, len: usize, on: bool) -> Result<(), Halt> {
        self.uffd.protect(address, len, on)
    }

    fn take_out(&self, address: u64, into: Span) -> Result<(), Halt> {
        self.uffd.shift(into.base() as u64, address, into.len())
    }
}
