//! The caller's memory, as the plugin's thread sees it.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use weft_net_plugin::{Direction, Memory, PluginError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Span, Spans};

use super::{RECEIPT, RECEIPT_REVOKED};

/// The memory of a request, until the request is finished or forgotten.
pub struct Loan {
    pub direction: Direction,
    pub length: usize,
    spans: Mutex<Option<Spans>>,
    is_copied: AtomicBool,
    is_revoked: AtomicBool,
}

impl Loan {
    pub fn new(direction: Direction, spans: Spans) -> Self {
        let length = spans.iter().map(|span| span.len()).sum();
        Self { direction, length, spans: Mutex::new(Some(spans)), is_copied: false.into(), is_revoked: false.into() }
    }

    /// Waits for a copy in progress. Afterwards the plugin's thread does not access the memory, which the first call
    /// returns.
    pub fn recall(&self) -> Option<Spans> {
        self.spans.lock_unpoisoned().take()
    }

    /// Whether its last piece was copied. After a recall, this no longer changes.
    pub fn is_copied(&self) -> bool {
        self.is_copied.load(Ordering::Relaxed)
    }

    /// Whether the receipt of a write says that the owner has dropped a part of it.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }
}

impl Memory for Loan {
    fn lend(
        &self,
        bytes: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        match &*self.spans.lock_unpoisoned() {
            Some(spans) => {
                copy(&weft_transport::parts(spans, bytes.start, bytes.end).collect::<Spans>())?;
                self.is_copied.store(bytes.end == self.length, Ordering::Relaxed);
                Ok(())
            }
            None if self.direction == Direction::Receive => Ok(()),
            None => Err(PluginError("a write was cancelled".to_owned())),
        }
    }
}

/// Receives the confirmation of a write.
pub struct Receipt(pub Arc<Loan>);

impl Memory for Receipt {
    fn lend(
        &self,
        _: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        let mut bytes = [0; RECEIPT.len()];
        copy(&[Span::of(&mut bytes)])?;
        match bytes {
            RECEIPT => {}
            RECEIPT_REVOKED => self.0.is_revoked.store(true, Ordering::Relaxed),
            _ => return Err(PluginError("the network plugin delivered a damaged receipt".to_owned())),
        }
        Ok(())
    }
}
