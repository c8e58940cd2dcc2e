//! Temporary regions, for the pages that leave this machine.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use weft_pager::page_source::PageSink;
use weft_pager::{FetchError, PrivatePages, RefusingLenders};
use weft_paging::PAGE_BYTES;
use weft_sys::lock::MutexExt;
use weft_sys::memory::Span;
use weft_transport::{
    Compression, ConnectOptions, Encryption, Identity, RegionSink, RegionSource, RegionSpec, Tls, read_layout,
};

use crate::messages::{LenderInfo, PlaceInfo, RegionInfo, Said};

/// The places of this process, in the order in which they came.
#[derive(Default)]
pub struct Places(Mutex<Vec<Place>>);

struct Place {
    source: Arc<RegionSource>,
    grant: Arc<[u8]>,
    encryption: Arc<Encryption>,
    /// How often its layout was replaced.
    layouts: u64,
    /// Lenders that took no pages since the last report.
    refusing: Arc<RefusingLenders>,
}

impl Places {
    /// Stores pages there from now on.
    ///
    /// # Errors
    /// What `weft run` sent is not complete.
    pub fn add(&self, info: PlaceInfo, pages: &PrivatePages) -> io::Result<()> {
        let tls = info.tls.as_ref().map(|tls| {
            Tls::from_pem(tls.authority.as_bytes(), tls.certificate.as_bytes(), tls.key.as_bytes()).map(Arc::new)
        });
        let compression = std::env::var(Compression::VARIABLE).unwrap_or_default();
        let identity = Identity::of_borrower(info.cluster_id, info.hello_key, info.holder, info.incarnation)
            .with_tls(tls.transpose().map_err(io::Error::other)?)
            .with_compression(Compression::parse(&compression).unwrap_or_default())
            .with_checksums(!std::env::var(Identity::CHECKSUMS_VARIABLE).is_ok_and(|text| text == "off"));
        let encryption = Arc::clone(identity.encryption());
        encryption.set_required(info.is_encrypted);
        let grant: Arc<[u8]> = info.grant.as_slice().into();
        let spec = spec_of(info.region, Arc::clone(&grant))?;
        let source = Arc::new(RegionSource::new(spec, Arc::new(identity), ConnectOptions::default()));
        let refusing = Arc::<RefusingLenders>::default();
        let sink = Box::new(PlaceSink { sink: source.sink(), refusing: Arc::clone(&refusing) });
        pages.add_place(Arc::clone(&source) as Arc<_>, sink, info.size_bytes / PAGE_BYTES);
        self.0.lock_unpoisoned().push(Place { source, grant, encryption, layouts: 0, refusing });
        Ok(())
    }

    /// Uses a renewed grant, and follows the cluster's encryption setting.
    pub fn renew(&self, number: usize, grant: &[u8], is_encrypted: bool) {
        if let Some(place) = self.0.lock_unpoisoned().get_mut(number) {
            place.encryption.set_required(is_encrypted);
            place.grant = grant.into();
            place.source.renew(&place.grant);
        }
    }

    /// Uses another layout.
    ///
    /// # Errors
    /// It is not one.
    pub fn set_layout(&self, number: usize, region: RegionInfo) -> io::Result<()> {
        if let Some(place) = self.0.lock_unpoisoned().get_mut(number) {
            place.source.set_layout(spec_of(region, Arc::clone(&place.grant))?);
            place.layouts += 1;
        }
        Ok(())
    }

    /// Uses a lender's new address.
    pub fn set_address(&self, number: usize, lender: &LenderInfo) {
        if let Some(place) = self.0.lock_unpoisoned().get(number) {
            place.source.set_address(&lender.node, (lender.host, lender.port).into());
        }
    }

    /// How each place fares.
    pub fn states(&self) -> Vec<Said> {
        let places = self.0.lock_unpoisoned();
        let state = |(number, place): (usize, &Place)| Said::PlaceState {
            number,
            layouts: place.layouts,
            is_settled: place.source.is_settled(),
            is_failing: place.source.take_failing(),
            refusing: place.refusing.take(),
        };
        places.iter().enumerate().map(state).collect()
    }
}

/// Writes to a region, and notes which lenders refuse.
struct PlaceSink {
    sink: RegionSink,
    refusing: Arc<RefusingLenders>,
}

impl PageSink for PlaceSink {
    fn write(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.sink.write(writes, deadline).inspect_err(|errors| self.refusing.note(errors))
    }

    fn write_unflushed(&mut self, writes: &[(u64, Span)], deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.write(writes, deadline)
    }

    fn commit(&mut self, deadline: Instant) -> Result<(), Vec<FetchError>> {
        self.sink.commit(deadline)
    }
}

fn spec_of(region: RegionInfo, grant: Arc<[u8]>) -> io::Result<RegionSpec> {
    let (layout, extents) = read_layout(region.bands, region.replicas, region.copies).map_err(io::Error::other)?;
    let addresses = region.lenders.into_iter().map(|lender| (lender.node, (lender.host, lender.port).into())).collect();
    Ok(RegionSpec { layout, extents, addresses, grant })
}
