//! The transport `tcpx`: TCP for every request, grant and error, and an NCCL network plugin for large payloads.
//!
//! ```text
//!          caller                                      owner
//!   TCP    offer: nonce, handle ─────────────────────► listens and connects; answers with its handle
//!   TCP    start: handle, ranges ────────────────────► checks the grant; accepts or refuses
//!   plugin                       ◄════ payload ══════►
//!   TCP    finish ───────────────────────────────────► answers once the payload is copied
//! ```
//!
//! `dialing` makes a lane, `lane` is the caller's side, and `serving` the owner's. What if the plugin fails? The lane
//! breaks, and its driver repeats the requests on a new one. That one uses only TCP until a pause is over.

mod dialing;
mod lane;
mod serving;

use std::sync::{Arc, Weak};

use weft_net_plugin::{Driver, LIBRARY_VARIABLE, Plugin};
use weft_transport::{Identity, Server};

pub(crate) use dialing::PluginTransport;
pub(crate) use serving::ServedChannel;

use crate::Endpoint;

/// An endpoint's plugin, or why it has none.
pub(crate) struct Tcpx {
    driver: Result<Driver, String>,
    identity: Arc<Identity>,
    server: Weak<Server>,
}

impl Tcpx {
    /// The driver, if the plugin may be used now.
    fn driver(&self) -> Result<&Driver, String> {
        let driver = self.driver.as_ref().map_err(String::clone)?;
        if self.identity.encryption().is_required() && !driver.plugin().is_named() {
            let remedy = format!("set {LIBRARY_VARIABLE} to its library to use it anyway");
            return Err(format!("the cluster is encrypted, and a network plugin does not encrypt; {remedy}"));
        }
        Ok(driver)
    }

    pub(crate) fn stop(&self) {
        self.driver.iter().for_each(Driver::stop);
    }
}

/// The reason of an endpoint that has not called [`Endpoint::use_net_plugin`].
pub(crate) const NOT_SELECTED: &str = "no network plugin was loaded, because WEFT_TRANSPORT is not tcpx";

impl Endpoint {
    /// Selects `tcpx` for new links, and loads the plugin that the environment names. Without a usable one, those links
    /// use only TCP, and [`Endpoint::net_plugin`] says why. Calling it twice does nothing more.
    pub fn use_net_plugin(&self) {
        self.router.tcpx.get_or_init(|| {
            let driver = Plugin::load().and_then(Driver::start).map_err(|error| error.0);
            Arc::new(Tcpx { driver, identity: Arc::clone(&self.identity), server: Arc::downgrade(&self.server) })
        });
    }

    /// Describes the network plugin in use.
    ///
    /// # Errors
    /// Why there is none.
    pub fn net_plugin(&self) -> Result<String, String> {
        Ok(self.router.tcpx.get().ok_or(NOT_SELECTED)?.driver()?.plugin().to_string())
    }
}
