//! The caller's memory, as the plugin's thread sees it.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use weft_net_plugin::{Direction, Memory, PluginError};
use weft_sys::lock::MutexExt;
use weft_sys::memory::{Span, Spans};

use super::RECEIPT;

/// The memory of a request, until the request is finished or forgotten.
pub struct Loan {
    pub direction: Direction,
    pub length: usize,
    spans: Mutex<Option<Spans>>,
    is_copied: AtomicBool,
}

impl Loan {
    pub fn new(direction: Direction, spans: Spans) -> Self {
        let length = spans.iter().map(|span| span.len()).sum();
        Self { direction, length, spans: Mutex::new(Some(spans)), is_copied: false.into() }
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
pub struct Receipt;

impl Memory for Receipt {
    fn lend(
        &self,
        _: Range<usize>,
        copy: &mut dyn FnMut(&[Span]) -> Result<(), PluginError>,
    ) -> Result<(), PluginError> {
        let mut bytes = [0; RECEIPT.len()];
        copy(&[Span::of(&mut bytes)])?;
        let damaged = || PluginError("the network plugin delivered a damaged receipt".to_owned());
        if bytes == RECEIPT { Ok(()) } else { Err(damaged()) }
    }
}
