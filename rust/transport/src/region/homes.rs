//! The lenders of a window or an array. All threads share them, and they change only when a grant is renewed or a lender moves.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use weft_sys::lock::RwLockExt;

use crate::connections::tcp_connect::ConnectOptions;
use crate::region::lender_error::LenderError;
use crate::transport_error::UNREACHABLE;
use crate::{Identity, Upgrade};

/// Time limit for connecting to all lenders of a region: for each, a connection and a few small requests.
pub const GREET_DEADLINE: Duration = Duration::from_secs(5);

/// One extent of a window, and its lender.
#[derive(Clone, Debug)]
pub struct ExtentHome {
    /// Index into [`Homes::lenders`].
    pub lender: usize,
    /// The extent's index in the region, by which the lender knows it.
    pub index: u32,
    /// The incarnation of the lender that holds it; `None` accepts the first one met and stays with it.
    pub incarnation: Option<u64>,
}

/// What a window's channels share.
pub struct Homes {
    /// The identity of this process.
    pub identity: Arc<Identity>,
    /// How lanes connect.
    pub options: ConnectOptions,
    /// The extents, by number.
    pub extents: Vec<ExtentHome>,
    /// The lenders' names.
    pub lenders: Vec<Arc<str>>,
    changing: RwLock<Changing>,
    version: AtomicU64,
}

struct Changing {
    addresses: Vec<Option<SocketAddr>>,
    /// For each lender, the upgrade from TCP to a faster transport, if any.
    upgrades: Vec<Option<Arc<dyn Upgrade>>>,
    grants: Vec<Arc<[u8]>>,
}

impl Homes {
    /// The homes of a window. `grants` has one entry for each extent; `addresses` has one for each lender, `None` if
    /// the lender has no endpoint.
    pub fn new(
        identity: Arc<Identity>,
        options: ConnectOptions,
        extents: Vec<ExtentHome>,
        lenders: Vec<Arc<str>>,
        addresses: Vec<Option<SocketAddr>>,
        grants: Vec<Arc<[u8]>>,
    ) -> Self {
        assert_eq!(extents.len(), grants.len(), "a grant for each extent");
        assert_eq!(lenders.len(), addresses.len(), "an address, or none, for each lender");
        let upgrades = lenders.iter().map(|_| None).collect();
        let changing = RwLock::new(Changing { addresses, upgrades, grants });
        Self { identity, options, extents, lenders, changing, version: AtomicU64::new(1) }
    }

    /// A copy for a forked child, with locks of its own: the parent's may be held by threads that the child does not
    /// have.
    pub fn for_child(&self) -> Self {
        let changing = self.changing.read_unpoisoned();
        Self {
            identity: Arc::clone(&self.identity),
            options: self.options.clone(),
            extents: self.extents.clone(),
            lenders: self.lenders.clone(),
            changing: RwLock::new(Changing {
                addresses: changing.addresses.clone(),
                upgrades: changing.upgrades.iter().map(|_| None).collect(),
                grants: changing.grants.clone(),
            }),
            version: AtomicU64::new(1),
        }
    }

    /// Sets or removes the upgrade to a faster transport for connections to one lender; an existing connection is
    /// replaced. An unknown lender is ignored.
    pub fn set_upgrade(&self, lender: &str, upgrade: Option<Arc<dyn Upgrade>>) {
        if let Some(index) = self.lenders.iter().position(|name| **name == *lender) {
            let mut changing = self.changing.write_unpoisoned();
            changing.upgrades[index] = upgrade;
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// A number that grows with every change of a grant, an address or an upgrade.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// A lender's address, and the upgrade for connections to it.
    ///
    /// # Errors
    /// It has no address.
    pub fn endpoint(&self, lender: usize) -> Result<(SocketAddr, Option<Arc<dyn Upgrade>>), LenderError> {
        let changing = self.changing.read_unpoisoned();
        let address = changing.addresses[lender].ok_or_else(|| LenderError {
            node: self.lenders[lender].to_string(),
            code: UNREACHABLE,
            detail: "the node has no endpoint at the coordinator; is it running?".to_owned(),
            temporary: true,
            needs_new_connection: false,
            is_outage: false,
            errno: None,
        })?;
        Ok((address, changing.upgrades[lender].clone()))
    }

    /// The upgrade for connections to a lender.
    pub fn upgrade(&self, lender: usize) -> Option<Arc<dyn Upgrade>> {
        self.changing.read_unpoisoned().upgrades[lender].clone()
    }

    /// The name of an extent's lender.
    pub fn name_of(&self, extent: usize) -> Arc<str> {
        Arc::clone(&self.lenders[self.extents[extent].lender])
    }

    /// The current grant for an extent.
    pub fn grant(&self, extent: usize) -> Vec<u8> {
        self.identity.keyring.refresh(&self.changing.read_unpoisoned().grants[extent])
    }

    /// Sets a renewed grant for every extent.
    pub fn renew(&self, grant: &Arc<[u8]>) {
        let mut changing = self.changing.write_unpoisoned();
        changing.grants.fill(Arc::clone(grant));
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Forgets all addresses, so that requests fail instead of waiting for a response.
    pub fn clear_addresses(&self) {
        self.changing.write_unpoisoned().addresses.fill(None);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Sets a new address for one lender. An unknown lender is ignored.
    pub fn set_address(&self, lender: &str, address: SocketAddr) {
        if let Some(index) = self.lenders.iter().position(|name| **name == *lender) {
            let mut changing = self.changing.write_unpoisoned();
            changing.addresses[index] = Some(address);
            self.version.fetch_add(1, Ordering::Release);
        }
    }
}
