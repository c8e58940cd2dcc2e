//! The lenders of a window, and one thread's connections to them.
//!
//! [`Homes`] is shared by all threads of a window and changes only when a grant is renewed or a lender moves. [`Links`]
//! belongs to one thread: it has a connection to each lender the thread needs, with all of that lender's extents
//! opened.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};

use weft_pager::FetchError;
use weft_sys::lock::RwLockExt;
use weft_wire::Code;

use crate::connections::peer::{Opened, Peer, PeerAddress};
use crate::connections::tcp_connect::ConnectOptions;
use crate::transport_error::UNREACHABLE;
use crate::{Identity, TransportError, Upgrade};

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
    pub fn endpoint(&self, lender: usize) -> Result<(SocketAddr, Option<Arc<dyn Upgrade>>), FetchError> {
        let changing = self.changing.read_unpoisoned();
        let address = changing.addresses[lender].ok_or_else(|| FetchError {
            node: self.lenders[lender].to_string(),
            code: UNREACHABLE,
            detail: "the node has no endpoint at the coordinator; is it running?".to_owned(),
            temporary: true,
        })?;
        Ok((address, changing.upgrades[lender].clone()))
    }

    /// The name of an extent's lender.
    pub fn name_of(&self, extent: usize) -> Arc<str> {
        Arc::clone(&self.lenders[self.extents[extent].lender])
    }

    /// The current grant for an extent.
    pub fn grant(&self, extent: usize) -> Arc<[u8]> {
        Arc::clone(&self.changing.read_unpoisoned().grants[extent])
    }

    /// Sets a renewed grant for every extent.
    pub fn renew(&self, grant: &Arc<[u8]>) {
        let mut changing = self.changing.write_unpoisoned();
        changing.grants.fill(Arc::clone(grant));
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

/// One thread's connections to the lenders of a window, opened as needed.
pub struct Links {
    homes: Arc<Homes>,
    version: u64,
    lenders: Vec<Option<Link>>,
    /// The opened extents, or why they cannot be opened.
    opened: Vec<Option<Result<Opened, FetchError>>>,
    /// For each lender, the writer that earlier links were to it.
    writers: Vec<Option<(u64, u64)>>,
}

struct Link {
    peer: Peer,
    ready: bool,
}

impl Links {
    /// Starts without connections.
    pub fn new(homes: Arc<Homes>) -> Self {
        let lenders = homes.lenders.iter().map(|_| None).collect();
        let opened = homes.extents.iter().map(|_| None).collect();
        let writers = homes.lenders.iter().map(|_| None).collect();
        Self { homes, version: 0, lenders, opened, writers }
    }

    /// Links for a newer layout, to use instead of these. To each lender they are the same writer, so it refuses what
    /// is still on its way over these connections.
    pub fn for_layout(&self, homes: Arc<Homes>) -> Self {
        let writer_at = |name: &Arc<str>| {
            let lender = self.homes.lenders.iter().position(|known| known == name)?;
            self.lenders[lender].as_ref().map(|link| link.peer.writer()).or(self.writers[lender])
        };
        let writers = homes.lenders.iter().map(writer_at).collect();
        Self { writers, ..Self::new(homes) }
    }

    /// The lender's peer with all of its extents opened, and the handle of `extent`.
    ///
    /// Opening waits for an answer, so it happens only when nothing is outstanding on the connection: all of a lender's
    /// extents are opened at once, when the connection is new.
    pub fn ready(&mut self, extent: usize, deadline: Instant) -> Result<(&mut Peer, Opened), FetchError> {
        self.take_changes();
        let lender = self.homes.extents[extent].lender;
        let connected = self.lenders[lender].as_mut().is_some_and(|link| link.ready && link.peer.lane().is_some());
        if !connected {
            self.open_all(lender, deadline)?;
        }
        let opened = match &self.opened[extent] {
            Some(Ok(opened)) => *opened,
            Some(Err(error)) => return Err(error.clone()),
            None => unreachable!("every extent of a ready lender was opened or refused"),
        };
        Ok((&mut self.lenders[lender].as_mut().expect("ready above").peer, opened))
    }

    /// Whether the lender has memory for an extent. One that had none is asked again. Nothing may be outstanding on its
    /// connection.
    pub fn has_memory(&mut self, extent: usize, deadline: Instant) -> Result<bool, FetchError> {
        let is_missing = |code: &str| code == Code::ExtentLost.name();
        match self.ready(extent, deadline) {
            Ok(_) => return Ok(true),
            Err(error) if !is_missing(error.code) => return Err(error),
            Err(_) => {}
        }
        let homes = Arc::clone(&self.homes);
        let lender = homes.extents[extent].lender;
        let link = self.lenders[lender].as_mut().expect("it has just answered");
        match open_one(&mut link.peer, &homes.extents[extent], &homes.grant(extent), deadline) {
            Ok(opened) => {
                self.opened[extent] = Some(Ok(opened));
                Ok(true)
            }
            Err(error) if is_missing(error.code()) => Ok(false),
            Err(error) => Err(fetch_error(&error, &homes.lenders[lender])),
        }
    }

    /// What they connect to.
    pub fn homes(&self) -> Arc<Homes> {
        Arc::clone(&self.homes)
    }

    /// The lender's peer, connected or not.
    pub fn peer(&mut self, lender: usize) -> Option<&mut Peer> {
        self.lenders[lender].as_mut().map(|link| &mut link.peer)
    }

    /// The indices of the lenders.
    pub fn lenders(&self) -> std::ops::Range<usize> {
        0..self.lenders.len()
    }

    /// A lender's name.
    pub fn name_of(&self, lender: usize) -> &str {
        &self.homes.lenders[lender]
    }

    /// The lender of an extent.
    pub fn lender_of(&self, extent: usize) -> usize {
        self.homes.extents[extent].lender
    }

    fn open_all(&mut self, lender: usize, deadline: Instant) -> Result<(), FetchError> {
        let homes = Arc::clone(&self.homes);
        let (address, upgrade) = homes.endpoint(lender)?;
        let grants = homes.changing.read_unpoisoned().grants.clone();
        let (name, writer) = (&homes.lenders[lender], self.writers[lender]);
        let link = self.lenders[lender].get_or_insert_with(|| {
            let address = PeerAddress { node: name.to_string(), address };
            let mut peer = Peer::new(address, Arc::clone(&homes.identity), homes.options.clone());
            if let Some(writer) = writer {
                peer.continue_writer(writer);
            }
            Link { peer, ready: false }
        });
        link.peer.set_upgrade(upgrade);
        // Opening waits for its answers, so nothing else may be outstanding on this lane. Callers with outstanding
        // requests see by the new lane's number that they must repeat them.
        link.peer.drop_lane();
        link.ready = false;
        for (number, home) in homes.extents.iter().enumerate() {
            if home.lender != lender {
                continue;
            }
            let result = match &self.opened[number] {
                Some(Ok(opened)) => link.peer.handle(*opened, deadline).map(|_| *opened),
                _ => open_one(&mut link.peer, home, &grants[number], deadline),
            };
            match result {
                Ok(opened) => self.opened[number] = Some(Ok(opened)),
                Err(error) if !error.breaks_lane() && !error.temporary() => {
                    self.opened[number] = Some(Err(fetch_error(&error, name)));
                }
                Err(error) => {
                    link.peer.drop_lane();
                    return Err(fetch_error(&error, name));
                }
            }
        }
        link.ready = true;
        Ok(())
    }

    fn take_changes(&mut self) {
        let version = self.homes.version.load(Ordering::Acquire);
        if version == self.version {
            return;
        }
        self.version = version;
        let changing = self.homes.changing.read_unpoisoned();
        for (number, home) in self.homes.extents.iter().enumerate() {
            if let Some(link) = &mut self.lenders[home.lender] {
                link.peer.renew(&changing.grants[number]);
                if matches!(self.opened[number], Some(Err(_))) {
                    // It was refused under the old grant or address, so try the new one on a new connection.
                    link.ready = false;
                    self.opened[number] = None;
                }
            }
        }
        for (lender, link) in self.lenders.iter_mut().enumerate() {
            let Some(link) = link else { continue };
            if let Some(address) = changing.addresses[lender] {
                link.peer.set_address(address);
            }
            if !link.peer.has_upgrade(changing.upgrades[lender].as_ref()) {
                // The next connection uses the new transport.
                link.ready = false;
            }
        }
    }
}

fn open_one(
    peer: &mut Peer,
    home: &ExtentHome,
    grant: &Arc<[u8]>,
    deadline: Instant,
) -> Result<Opened, TransportError> {
    let incarnation = match home.incarnation {
        Some(incarnation) => incarnation,
        None => {
            peer.ensure_lane(deadline)?;
            peer.identity().expect("connected above").incarnation
        }
    };
    peer.open(grant, home.index, incarnation, deadline)
}

/// Converts a transport error to the pager's error type.
pub fn fetch_error(error: &TransportError, node: &str) -> FetchError {
    FetchError { node: node.to_owned(), code: error.code(), detail: error.to_string(), temporary: error.temporary() }
}
