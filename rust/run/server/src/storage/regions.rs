//! The job's temporary regions, and the connections to their lenders.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use weft_page_io::page_source::PageSink;
use weft_page_io::{FetchError, RefusingLenders};
use weft_run_policy::Sectors;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::{clock, outage};
use weft_transport::{Compression, ConnectOptions, Identity, RegionSink, RegionSource, RegionSpec, Tls, read_layout};

use crate::supervisor::{Heard, PlaceInfo, RegionInfo, Said, Supervisor};

/// How long after a refusal a region is requested again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Regions {
    pub sectors: Sectors,
    pub by_number: BTreeMap<usize, Region>,
    /// When the last request was refused, and why.
    pub refusal: Option<(Instant, String)>,
    /// Whether a recent write was fast. New regions then get no wire compression, which takes a busy CPU for a slow link.
    pub is_link_fast: bool,
    is_requested: bool,
    added: usize,
    shards: usize,
}

pub struct Region {
    pub source: Arc<RegionSource>,
    /// One for each shard.
    pub sinks: Vec<Arc<Sink>>,
    refusing: Arc<RefusingLenders>,
    grant: Arc<[u8]>,

    /// How often its layout was replaced.
    layouts: u64,
}

/// Writes to a region, and notes which lenders refuse.
pub struct Sink(Mutex<RegionSink>, Arc<RefusingLenders>);

impl Sink {
    pub fn write(&self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.0.lock_unpoisoned().write(writes, deadline).inspect_err(|errors| self.1.note(errors))
    }
}

impl Regions {
    pub fn new(shards: usize) -> Self {
        Self { shards, ..Self::default() }
    }

    /// Requests another region before the free sectors run out.
    pub fn grow(&mut self, supervisor: &mut Supervisor) {
        let may_request =
            !self.is_requested && self.refusal.as_ref().is_none_or(|(at, _)| clock::since(*at) > REFUSAL_PAUSE);
        if may_request && let Some(size_bytes) = self.sectors.wanted_bytes() {
            self.is_requested = true;
            supervisor.say(&Said::Place { size_bytes });
        }
    }

    /// Returns the regions to the pool that the job no longer needs.
    pub fn shrink(&mut self, supervisor: &mut Supervisor) {
        while let Some(number) = self.sectors.remove_surplus() {
            self.by_number.remove(&number);
            self.refusal = None;
            supervisor.say(&Said::ReleasePlace { number });
        }
    }

    /// Applies a message about regions. One may cross the release of its region.
    pub fn heed(&mut self, heard: Heard) -> io::Result<()> {
        match heard {
            Heard::Place(info) => {
                self.sectors.add(self.added, info.size_bytes);
                self.by_number.insert(self.added, Region::open(*info, self.shards, self.is_link_fast)?);
                (self.added, self.is_requested, self.refusal) = (self.added + 1, false, None);
            }
            Heard::NoPlace { reason } => (self.is_requested, self.refusal) = (false, Some((clock::now(), reason))),
            Heard::Outage {} => outage::note(),
            Heard::Grant { number, grant } => {
                if let Some(region) = self.by_number.get_mut(&number) {
                    region.grant = grant.into();
                    region.source.renew(&region.grant);
                }
            }
            Heard::Layout { number, region: info } => {
                if let Some(region) = self.by_number.get_mut(&number) {
                    region.source.set_layout(spec_of(info, Arc::clone(&region.grant))?);
                    region.layouts += 1;
                }
            }
            Heard::Address { number, lender } => {
                if let Some(region) = self.by_number.get(&number) {
                    region.source.set_address(&lender.node, (lender.host, lender.port).into());
                }
            }
            Heard::Local { .. } | Heard::Watchdog(_) => {}
        }
        Ok(())
    }

    /// Reports how each region fares. Python replaces a failing lender only when it hears of it.
    pub fn report(&self, supervisor: &mut Supervisor) {
        for (&number, region) in &self.by_number {
            supervisor.say(&Said::PlaceState {
                number,
                layouts: region.layouts,
                is_settled: region.source.is_settled(),
                is_failing: region.source.take_failing(),
                refusing: region.refusing.take(),
            });
        }
    }
}

impl Region {
    fn open(info: PlaceInfo, shards: usize, is_link_fast: bool) -> io::Result<Self> {
        let tls = info.tls.as_ref().map(|tls| {
            Tls::from_pem(tls.authority.as_bytes(), tls.certificate.as_bytes(), tls.key.as_bytes()).map(Arc::new)
        });
        let compression =
            Compression::parse(&std::env::var(Compression::VARIABLE).unwrap_or_default()).unwrap_or_default();
        let identity = Identity::new(info.cluster_id, &info.secret, info.holder, info.incarnation)
            .with_process_settings()
            .with_tls(tls.transpose().map_err(io::Error::other)?)
            .with_compression(if is_link_fast && compression == Compression::Auto {
                Compression::Off
            } else {
                compression
            })
            .with_checksums(!std::env::var(Identity::CHECKSUMS_VARIABLE).is_ok_and(|text| text == "off"));
        let grant: Arc<[u8]> = info.grant.as_slice().into();
        let spec = spec_of(info.region, Arc::clone(&grant))?;
        let source = Arc::new(RegionSource::new(spec, Arc::new(identity), ConnectOptions::default()));
        let refusing = Arc::default();
        let sinks = (0..shards).map(|_| Arc::new(Sink(Mutex::new(source.sink()), Arc::clone(&refusing)))).collect();
        Ok(Self { source, sinks, refusing, grant, layouts: 0 })
    }
}

fn spec_of(region: RegionInfo, grant: Arc<[u8]>) -> io::Result<RegionSpec> {
    let (layout, extents) = read_layout(region.bands, region.replicas, region.copies).map_err(io::Error::other)?;
    let addresses = region.lenders.into_iter().map(|lender| (lender.node, (lender.host, lender.port).into())).collect();
    Ok(RegionSpec { layout, extents, addresses, grant })
}
