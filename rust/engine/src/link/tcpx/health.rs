//! Pauses the use of the plugin with one peer after a failure.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_net_plugin::Driver;
use weft_sys::clock;
use weft_sys::lock::MutexExt;

use super::{NOT_SELECTED, Tcpx};

/// The pause after a failure; each next one is twice as long, until a transfer succeeds.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Whether the plugin works with one peer. All lanes to that peer share it.
pub struct Health {
    tcpx: Option<Arc<Tcpx>>,
    /// The last failure, unless a transfer has succeeded since.
    setback: Mutex<Option<Setback>>,
}

struct Setback {
    reason: String,
    pause: Duration,
    retry_at: Instant,
}

impl Health {
    pub fn new(tcpx: Option<Arc<Tcpx>>) -> Self {
        Self { tcpx, setback: Mutex::default() }
    }

    /// The endpoint's driver, or why it cannot be used.
    pub fn driver(&self) -> Result<&Driver, String> {
        self.tcpx.as_ref().ok_or(NOT_SELECTED)?.driver()
    }

    /// Why TCP carries all payload for now, if it does.
    pub fn trouble(&self) -> Option<String> {
        self.driver().err().or_else(|| Some(self.setback.lock_unpoisoned().as_ref()?.reason.clone()))
    }

    /// Whether a new lane would offer the plugin.
    pub fn is_due(&self) -> bool {
        self.tcpx.as_ref().is_some_and(|tcpx| tcpx.is_usable())
            && self.setback.lock_unpoisoned().as_ref().is_none_or(|setback| clock::now() >= setback.retry_at)
    }

    pub fn fail(&self, reason: String) {
        let (mut setback, now) = (self.setback.lock_unpoisoned(), clock::now());
        // Lanes that fail for one cause count once.
        if setback.as_ref().is_none_or(|earlier| now >= earlier.retry_at) {
            let pause = setback.as_ref().map_or(PAUSE_FIRST, |earlier| (earlier.pause * 2).min(PAUSE_MAX));
            *setback = Some(Setback { reason, pause, retry_at: now + pause });
        }
    }

    pub fn succeed(&self) {
        self.setback.lock_unpoisoned().take_if(|setback| clock::now() >= setback.retry_at);
    }
}
