//! Borrowers over RDMA: the region client, and requests on one lane.
#![allow(dead_code, reason = "each test file uses its own part")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_sys::memory::Span;
use weft_transport::{ArrayAccess, Driven, LenderError, Payload, Submission, TcpLane, Upgrade};
use weft_verbs::{EndpointRecord, Rail, RdmaUpgrade};
use weft_wire::{Header, Kind, Range, open_request};

use super::world::{Array, LENDER_LIFE, borrower, call, cause, options, region_at, soon};

/// An array channel to one lender, with the upgrade to RDMA.
pub struct Borrower {
    pub array: Array,
    address: SocketAddr,
    upgrade: Arc<RdmaUpgrade>,
    rail: Arc<Rail>,
    /// What it has taken from the device's log.
    pub log: Vec<String>,
}

impl Borrower {
    /// It connects at its first request.
    pub fn new(rail: &Arc<Rail>, address: SocketAddr, expected: Option<EndpointRecord>, grant: Arc<[u8]>) -> Self {
        let upgrade = Arc::new(RdmaUpgrade::new(rail, expected, Duration::from_micros(50)));
        let mut new = Self { array: Array::at(address), address, upgrade, rail: Arc::clone(rail), log: Vec::new() };
        new.present(grant);
        new
    }

    /// Uses another grant from now on.
    pub fn present(&mut self, grant: Arc<[u8]>) {
        self.array.access = ArrayAccess::new(region_at(self.address, grant), false, &Arc::new(borrower()), &options());
        self.array.access.set_upgrade("lender", Some(Arc::clone(&self.upgrade) as _));
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LenderError> {
        self.array.write(offset, bytes).map_err(|error| cause::<()>(Err(error)))
    }

    pub fn read(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, LenderError> {
        self.array.read(offset, length).map_err(|error| cause::<()>(Err(error)))
    }

    /// Reads until the extent has a key; before that, bytes come over TCP.
    pub fn warm(&mut self) {
        let (before, deadline) = (by_rdma(&self.rail), soon());
        loop {
            self.read(0, 8).unwrap();
            if by_rdma(&self.rail) > before {
                return;
            }
            assert!(Instant::now() < deadline, "no key was given: {:?}", self.rail.take_log());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The message with which it changed to TCP; `None` if its last change was to RDMA.
    pub fn why_tcp(&mut self) -> Option<String> {
        self.log.extend(self.rail.take_log());
        let last = self.log.iter().rfind(|said| said.contains("is reached over")).expect("it has connected");
        last.contains("is reached over TCP").then(|| last.clone())
    }
}

/// The bytes that a device has read and written.
pub fn by_rdma(rail: &Rail) -> u64 {
    rail.counters.read_bytes.load(Ordering::Relaxed) + rail.counters.written_bytes.load(Ordering::Relaxed)
}

/// A region's lane, and the handle of its extent, which has a key.
pub fn region_lane(rail: &Arc<Rail>, address: SocketAddr, grant: &[u8]) -> (Box<dyn Driven>, u64) {
    let tcp = TcpLane::connect(address, "lender", &borrower(), &options()).unwrap();
    let mut lane = RdmaUpgrade::new(rail, None, Duration::from_micros(50)).drive(tcp, soon()).unwrap();
    assert_eq!(lane.transport(), "rdma");
    let (header, payload) = open_request(0, LENDER_LIFE, 9, 1, grant);
    let handle = call(lane.as_mut(), Submission::owning(0, header, payload)).unwrap().handle;
    let (before, deadline) = (by_rdma(rail), soon());
    while by_rdma(rail) == before {
        assert!(Instant::now() < deadline, "no key was given: {:?}", rail.take_log());
        call(lane.as_mut(), reading(0, handle, 0, &mut [0; 8])).unwrap();
    }
    (lane, handle)
}

pub fn header(kind: Kind, handle: u64, offset: u64, length: usize) -> Header {
    Header { handle, offset, length: length as u64, ..Header::new(kind, 0) }
}

pub fn writing(id: u64, handle: u64, offset: u64, bytes: &[u8]) -> Submission {
    Submission::owning(id, header(Kind::Write, handle, offset, bytes.len()), bytes.to_vec())
}

pub fn reading(id: u64, handle: u64, offset: u64, into: &mut [u8]) -> Submission {
    let header = header(Kind::Read, handle, offset, into.len());
    Submission { id, header, ranges: Arc::default(), payload: Payload::Empty, into: vec![Span::of(into)].into() }
}

pub fn reading_ranges(id: u64, handle: u64, ranges: &[Range], into: &mut [u8]) -> Submission {
    Submission { ranges: ranges.into(), ..reading(id, handle, 0, into) }
}
