//! Has Python provide the job's temporary regions, and keeps the connections to their lenders current.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use weft_page_io::page_source::PageSink;
use weft_page_io::{FetchError, RefusingLenders};
use weft_page_store::{Region, RegionWriter};
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_sys::outage;
use weft_transport::{Compression, ConnectOptions, Identity, RegionSink, RegionSource, RegionSpec, Tls, read_layout};

use super::Storage;
use crate::disk::DiskFile;
use crate::supervisor::{Heard, RegionInfo, Said, Supervisor, TemporaryRegionInfo};

pub struct Lease {
    source: Arc<RegionSource>,
    refusing: Arc<RefusingLenders>,
    grant: Arc<[u8]>,
    /// How often its layout was replaced.
    layouts: u64,
}

/// Writes to a region, and notes which lenders refuse.
struct Sink(Mutex<RegionSink>, Arc<RefusingLenders>);

impl RegionWriter for Sink {
    fn write(&self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.0.lock_unpoisoned().write(writes, deadline).inspect_err(|errors| self.1.note(errors))
    }
}

impl Storage {
    /// Requests another region before the free sectors run out.
    pub fn grow(&mut self, supervisor: &mut Supervisor) {
        for FetchError { node, detail, .. } in self.disk_failures.drain(..) {
            supervisor.say(&Said::DiskFailed { folder: node, detail });
        }
        if let Some(size_bytes) = self.regions.request() {
            supervisor.say(&Said::Region { size_bytes });
        }
    }

    /// Releases the regions and the disk space that the job no longer needs.
    pub fn shrink(&mut self, supervisor: &mut Supervisor) {
        while let Some(number) = self.regions.remove_surplus() {
            self.leases.remove(&number);
            self.files.remove(&number).into_iter().for_each(DiskFile::close);
            supervisor.say(&Said::ReleaseRegion { number });
        }
        let sectors = &self.regions.sectors;
        for (&number, file) in &mut self.files {
            file.trim(sectors.used_count(|other| other == number), || sectors.empty_runs(number));
        }
    }

    /// Applies a message about regions. One may cross the release of its region.
    pub fn heed(&mut self, heard: Heard) -> io::Result<()> {
        match heard {
            Heard::Region(info) => {
                let size_bytes = info.size_bytes;
                let lease = Lease::open(*info, self.policy.is_link_fast())?;
                let number = self.regions.add(size_bytes, lease.region(self.settings.shards));
                self.leases.insert(number, lease);
                self.lender_failure = None;
            }
            Heard::DiskRegion { size_bytes, descriptor, folder } => {
                // SAFETY: the sender is this process, which has opened the descriptor and never uses it again.
                let file = unsafe { OwnedFd::from_raw_fd(descriptor) };
                let file = self.disks.open(file, size_bytes, &folder)?;
                self.files.insert(self.regions.add(size_bytes, file.region(self.settings.shards)), file);
                (self.has_disk, self.lender_failure) = (true, None);
            }
            Heard::NoRegion { reason } => {
                self.regions.refuse(reason);
                self.has_disk = false;
            }
            Heard::Outage {} => outage::note(),
            Heard::Grant { number, grant } => {
                if let Some(region) = self.leases.get_mut(&number) {
                    region.grant = grant.into();
                    region.source.renew(&region.grant);
                }
            }
            Heard::Layout { number, region: info } => {
                if let Some(region) = self.leases.get_mut(&number) {
                    region.source.set_layout(spec_of(info, Arc::clone(&region.grant))?);
                    region.layouts += 1;
                }
            }
            Heard::Address { number, lender } => {
                if let Some(region) = self.leases.get(&number) {
                    region.source.set_address(&lender.node, (lender.host, lender.port).into());
                }
            }
            Heard::Local { .. } | Heard::Pool { .. } | Heard::Leave {} | Heard::Watchdog(_) => {}
        }
        Ok(())
    }

    /// Reports how each region fares. Python replaces a failing lender only when it hears of it.
    pub fn report(&self, supervisor: &mut Supervisor) {
        for (&number, region) in &self.leases {
            supervisor.say(&Said::RegionState {
                number,
                layouts: region.layouts,
                is_settled: region.source.is_settled(),
                is_failing: region.source.take_failing(),
                refusing: region.refusing.take(),
            });
        }
    }
}

impl Lease {
    /// On a fast link, it gets no wire compression, which takes a busy CPU for a slow link.
    fn open(info: TemporaryRegionInfo, is_link_fast: bool) -> io::Result<Self> {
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
        Ok(Self { source, refusing: Arc::default(), grant, layouts: 0 })
    }

    fn region(&self, shards: usize) -> Region {
        let writer = |_| Arc::new(Sink(Mutex::new(self.source.sink()), Arc::clone(&self.refusing))) as Arc<_>;
        Region { source: Arc::clone(&self.source) as Arc<_>, writers: (0..shards).map(writer).collect() }
    }
}

fn spec_of(region: RegionInfo, grant: Arc<[u8]>) -> io::Result<RegionSpec> {
    let (layout, extents) = read_layout(region.bands, region.replicas, region.copies).map_err(io::Error::other)?;
    let addresses = region.lenders.into_iter().map(|lender| (lender.node, (lender.host, lender.port).into())).collect();
    Ok(RegionSpec { layout, extents, addresses, grant })
}
