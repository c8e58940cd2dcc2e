//! The source of a region's pages: it connects to their lenders, and follows changes of the region's layout.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use weft_page_io::FetchError;
use weft_page_io::page_source::{PageChannel, PageSource, RUN_PAGES_MAX};
use weft_paging::stripes_and_bands::Layout;
use weft_sys::lock::MutexExt;

use crate::connections::tcp_connect::ConnectOptions;
use crate::region::client::RegionClient;
use crate::region::first_connections::dial_all;
use crate::region::flush_writes::RegionSink;
use crate::region::heat::ExtentHeat;
use crate::region::homes::{ExtentHome, Homes};
use crate::region::keep_old_content::is_torn;
use crate::region::lender_error::LenderError;
use crate::region::page_channel::{Channel, Link};
use crate::region::replicas::{ExtentLenders, Placement, Placements, RegionRouter};
use crate::region::router::Router;
use crate::{Identity, Upgrade};

/// The region's layout, as the coordinator planned it, with its lenders.
#[derive(Clone, Debug)]
pub struct RegionSpec {
    /// Bands and their extents.
    pub layout: Layout,
    /// For each extent, by index, its lenders.
    pub extents: Vec<ExtentLenders>,
    /// Data addresses of the lenders; a lender without one cannot be reached until its address is set.
    pub addresses: Vec<(String, SocketAddr)>,
    /// The attachment's grant.
    pub grant: Arc<[u8]>,
}

/// The source of a region's pages.
pub struct RegionSource {
    identity: Arc<Identity>,
    options: ConnectOptions,
    placements: Arc<Placements>,
    heat: Arc<[ExtentHeat]>,
    /// Connections made by `connect_all`; the first channel takes them over.
    connected: Mutex<Vec<Link>>,
}

impl RegionSource {
    /// A source over the layout of `spec`.
    pub fn new(spec: RegionSpec, identity: Arc<Identity>, options: ConnectOptions) -> Self {
        let heat: Arc<[ExtentHeat]> = spec.extents.iter().map(|_| ExtentHeat::default()).collect();
        let placements = Arc::new(Placements::new(place(spec, &identity, &options, &heat)));
        Self { identity, options, placements, heat, connected: Mutex::default() }
    }

    /// The same source for a forked child, with its own connections.
    pub fn for_child(&self) -> Self {
        let current = self.placements.current();
        let placement = Placement::new(Arc::new(current.homes.for_child()), Arc::clone(&current.router));
        Self {
            identity: Arc::clone(&self.identity),
            options: self.options.clone(),
            placements: Arc::new(Placements::new(placement)),
            heat: Arc::clone(&self.heat),
            connected: Mutex::default(),
        }
    }

    /// Uses another layout of the same region from now on. Outstanding requests are completed in the old one.
    pub fn set_layout(&self, spec: RegionSpec) {
        self.placements.replace(place(spec, &self.identity, &self.options, &self.heat));
    }

    /// For each extent, by index: how many reads its lenders answered, how many were timed, and their microseconds.
    pub fn heat(&self) -> Vec<(u64, u64, u64)> {
        self.heat.iter().map(ExtentHeat::counts).collect()
    }

    /// Whether all known lenders of a page have failed since the last call. A newer layout may name others.
    pub fn take_failing(&self) -> bool {
        self.placements.current().router.take_failing()
    }

    /// Whether no request uses an earlier layout any more.
    pub fn is_settled(&self) -> bool {
        self.placements.is_settled()
    }

    /// Connects to every lender and opens every extent, so that refusals appear here and not at the first touch.
    ///
    /// # Errors
    /// An extent of which no replica can be opened by the deadline: the last lender that cannot be reached, or that
    /// refuses the grant or the extent.
    pub fn connect_all(&self, deadline: Instant) -> Result<(), FetchError> {
        let placement = self.placements.current();
        let homes = &placement.homes;
        let lender_of = |extent: usize| homes.extents[extent].lender;
        let dialed = dial_all(homes, placement.router.readable().flatten().map(|&extent| lender_of(extent)), deadline);
        for replicas in placement.router.readable() {
            let opened = replicas
                .iter()
                .map(|&extent| dialed[&lender_of(extent)].as_ref().map_err(LenderError::clone)?.0.handle(extent));
            opened.reduce(Result::or).transpose()?;
        }
        let link = |(lender, connected): (_, Result<_, _>)| Link::new(Arc::clone(homes), lender, false, connected.ok());
        *self.connected.lock_unpoisoned() = dialed.into_iter().map(link).collect();
        Ok(())
    }

    /// Whether an earlier writer was stopped in the middle of a flush, so that the region holds parts of two states.
    ///
    /// # Errors
    /// No lender of an extent answers by the deadline.
    pub fn is_torn(&self, deadline: Instant) -> Result<bool, FetchError> {
        let placement = self.placements.current();
        Ok(is_torn(&mut RegionClient::new(&placement.homes), placement.router.readable(), deadline)?)
    }

    /// Has the next flush reach every extent, so that none of them counts as torn afterwards.
    pub fn commit_everywhere(&self) {
        self.placements.commits_everywhere.store(true, Ordering::Release);
    }

    /// Sets a renewed grant; channels present it when a lender asks for it.
    pub fn renew(&self, grant: &Arc<[u8]>) {
        self.placements.current().homes.renew(grant);
    }

    /// Sets a lender's new address.
    pub fn set_address(&self, lender: &str, address: SocketAddr) {
        self.placements.current().homes.set_address(lender, address);
    }

    /// Sets or removes the upgrade from TCP to a faster transport for connections to a lender.
    pub fn set_upgrade(&self, lender: &str, upgrade: Option<Arc<dyn Upgrade>>) {
        self.placements.current().homes.set_upgrade(lender, upgrade);
    }

    /// A sink that writes modified pages back to the lenders.
    pub fn sink(&self) -> RegionSink {
        RegionSink::new(Arc::clone(&self.placements))
    }
}

impl PageSource for RegionSource {
    fn channel(&self) -> Box<dyn PageChannel> {
        let links = std::mem::take(&mut *self.connected.lock_unpoisoned());
        Box::new(Channel::new(Box::new(Arc::clone(&self.placements)), links))
    }

    fn home(&self, page: u64) -> Arc<str> {
        let placement = self.placements.current();
        placement.router.locate(page).map_or_else(|_| "".into(), |location| placement.homes.name_of(location.extent))
    }

    fn is_home(&self, page: u64, node: &str) -> bool {
        let placement = self.placements.current();
        placement.router.all(page).any(|location| *placement.homes.name_of(location.extent) == *node)
    }

    fn stop_waiting(&self) {
        self.placements.current().homes.clear_addresses();
    }

    fn run_at(&self, page: u64) -> u32 {
        let pages = self.placements.current().router.contiguous(page);
        u32::try_from(pages).unwrap_or(u32::MAX).clamp(1, RUN_PAGES_MAX)
    }
}

/// The homes of one layout.
pub(crate) fn place(
    spec: RegionSpec,
    identity: &Arc<Identity>,
    options: &ConnectOptions,
    heat: &Arc<[ExtentHeat]>,
) -> Placement {
    place_from(0, spec, identity, options, heat)
}

/// The same for a part of a layout, whose extents have the indices from `first_index` on.
pub(crate) fn place_from(
    first_index: u32,
    spec: RegionSpec,
    identity: &Arc<Identity>,
    options: &ConnectOptions,
    heat: &Arc<[ExtentHeat]>,
) -> Placement {
    let everyone = |extent: &ExtentLenders| extent.replicas.iter().chain(&extent.copies).cloned().collect::<Vec<_>>();
    let mut lenders: Vec<Arc<str>> =
        spec.extents.iter().flat_map(everyone).map(|(lender, _)| Arc::from(lender.as_str())).collect();
    lenders.sort();
    lenders.dedup();
    let (mut extents, mut homes) = (Vec::new(), Vec::with_capacity(spec.extents.len()));
    for (extent, index) in spec.extents.iter().zip(first_index..) {
        let first = extents.len();
        extents.extend(everyone(extent).into_iter().map(|(lender, incarnation)| ExtentHome {
            lender: lenders.binary_search(&Arc::from(lender.as_str())).expect("every extent's lender is in the list"),
            index,
            incarnation: Some(incarnation),
        }));
        homes.push((first..extents.len()).collect());
    }
    let readable = spec.extents.iter().map(|extent| extent.replicas.len()).collect();
    let addresses = lenders
        .iter()
        .map(|lender| spec.addresses.iter().find(|(name, _)| **name == **lender).map(|(_, address)| *address))
        .collect();
    let grants = extents.iter().map(|_| Arc::clone(&spec.grant)).collect();
    let homes_of_lenders = Homes::new(Arc::clone(identity), options.clone(), extents, lenders, addresses, grants);
    Placement::new(
        Arc::new(homes_of_lenders),
        Arc::new(RegionRouter::new(spec.layout, homes, readable, Arc::clone(heat))),
    )
}
