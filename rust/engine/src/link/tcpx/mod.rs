//! The transport `tcpx`: TCP for every request, grant and error, and an NCCL network plugin for large payloads.
//!
//! ```text
//!          caller                                      owner
//!   TCP    offer: nonce, handle ─────────────────────► listens and connects; answers with its handle
//!   TCP    start: handle, ranges ────────────────────► checks the grant; accepts or refuses
//!   plugin                       ◄════ payload ═══════ a read, if it was accepted
//!   plugin a write ══════════════════ payload ═══════► copies it, or drops it if it was refused
//!   plugin                       ◄════ receipt ═══════
//!   TCP    check, if nothing moves ──────────────────► refuses if its plugin has failed
//! ```
//!
//! So a transfer takes one TCP round trip, which overlaps its payload, and ends with one receive of the caller.
//!
//! `dialing` makes a lane, `lane` and `loan` are the caller's side, and `serving` the owner's. What if the plugin fails? The lane
//! breaks, and its driver repeats the requests on a new one. That one uses only TCP until the pause in `health` is over.

mod dialing;
mod health;
mod lane;
mod loan;
mod serving;

use std::sync::{Arc, Weak};

use weft_net_plugin::{Driver, LIBRARY_VARIABLE, Plugin};
use weft_transport::{Identity, Server};

pub(crate) use dialing::PluginTransport;
pub(crate) use serving::ServedChannel;

/// The payload by which an owner confirms that a write has arrived in full.
const RECEIPT: [u8; 16] = *b"write is applied";
/// Replaces it if the right to write ended meanwhile, and the owner has dropped the rest of the payload.
const RECEIPT_REVOKED: [u8; RECEIPT.len()] = *b"write is revoked";

/// Most requests of a lane that the plugin carries: twice its window, because forgotten ones stay until they are answered.
const CARRIED_MAX: usize = 128;

/// An endpoint's plugin, or why it has none.
pub(crate) struct Tcpx {
    driver: Result<Driver, String>,
    identity: Arc<Identity>,
    server: Weak<Server>,
}

impl Tcpx {
    /// Loads the plugin that the environment names.
    pub(crate) fn load(identity: Arc<Identity>, server: Weak<Server>) -> Self {
        Self { driver: Plugin::load().map(Driver::new).map_err(|error| error.0), identity, server }
    }

    /// Whether the plugin may be used now. Unlike `driver`, it allocates no reason.
    fn is_usable(&self) -> bool {
        let may_use = |driver: &Driver| driver.plugin().is_named() || !self.identity.encryption().is_required();
        self.driver.as_ref().is_ok_and(may_use)
    }

    pub(crate) fn driver(&self) -> Result<&Driver, String> {
        let driver = self.driver.as_ref().map_err(String::clone)?;
        if !self.is_usable() {
            let remedy = format!("set {LIBRARY_VARIABLE} to its library to use it anyway");
            return Err(format!("the cluster is encrypted, and a network plugin does not encrypt; {remedy}"));
        }
        Ok(driver)
    }

    pub(crate) fn stop(&self) {
        self.driver.iter().for_each(Driver::stop);
    }
}

/// The reason of an endpoint that has not called [`crate::Endpoint::use_net_plugin`].
pub(crate) const NOT_SELECTED: &str = "no network plugin was loaded, because WEFT_TRANSPORT is not tcpx";
