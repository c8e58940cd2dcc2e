//! Reads and writes through the real region client.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_sys::memory::Span;
use weft_transport::{
    ArrayAccess, ArrayChannel, ArrayError, Identity, LenderError, RegionSpec, Selection, Unconfirmed, read_layout,
};
use weft_wire::STRIPE_BYTES;

use super::{EXTENT_BYTES, LENDER_LIFE, borrower, grant, options};

thread_local! {
    static STOP: RefCell<Option<Box<dyn FnMut() -> bool>>> = const { RefCell::new(None) };
}

/// A region of `bytes`. Each extent is given as its replicas, and the stripes alternate over the extents.
pub fn region(bytes: u64, extents: &[&[(&str, SocketAddr)]], grant: Arc<[u8]>) -> RegionSpec {
    let (mut first, mut others, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
    for (index, replicas) in (0..).zip(extents) {
        for (position, (name, address)) in replicas.iter().enumerate() {
            if position == 0 { &mut first } else { &mut others }.push((index, (*name).to_owned(), LENDER_LIFE));
            addresses.push(((*name).to_owned(), *address));
        }
    }
    let (layout, extents) = read_layout(vec![(0, bytes / STRIPE_BYTES, first)], others, Vec::new()).expect("a layout");
    RegionSpec { layout, extents, addresses, grant }
}

/// The region of [`super::lender`]. Its last stripe is beyond the extent, so that the lender gets to refuse a range.
pub fn region_at(address: SocketAddr, grant: Arc<[u8]>) -> RegionSpec {
    region(EXTENT_BYTES + STRIPE_BYTES, &[&[("lender", address)]], grant)
}

/// Selects contiguous bytes.
pub fn run(base: u64, length: usize) -> Selection<'static> {
    Selection { base, axes: &[], run_bytes: length as u64 }
}

/// The lender's error that an operation failed with.
pub fn cause<T>(result: Result<T, ArrayError>) -> LenderError {
    match result {
        Err(ArrayError::Lender { cause, .. }) => cause,
        other => panic!("no lender failed: {:?}", other.err()),
    }
}

/// Runs `operation`, and stops the [`Array`]s that it uses once `should_stop` is true.
pub fn stopping<T>(should_stop: impl FnMut() -> bool + 'static, operation: impl FnOnce() -> T) -> T {
    STOP.set(Some(Box::new(should_stop)));
    let result = operation();
    STOP.set(None);
    result
}

/// A channel with its current access.
pub struct Array {
    pub access: ArrayAccess,
    pub channel: ArrayChannel,
}

impl Array {
    pub fn new(spec: RegionSpec, is_sealed: bool, identity: Identity) -> Self {
        let channel = ArrayChannel::stopped_by(|| STOP.with_borrow_mut(|stop| stop.as_mut().is_some_and(|it| it())));
        Self { access: ArrayAccess::new(spec, is_sealed, &Arc::new(identity), &options()), channel }
    }

    pub fn at(address: SocketAddr) -> Self {
        Self::new(region_at(address, grant()), false, borrower())
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), ArrayError> {
        self.channel.write(&self.access, run(offset, bytes.len()), 0, Span::of_const(bytes))
    }

    pub fn fill(&mut self, offset: u64, length: usize, pattern: [u8; 8]) -> Result<(), ArrayError> {
        self.channel.fill(&self.access, run(offset, length), (0, length as u64), pattern)
    }

    /// A read that every lender must confirm.
    pub fn read(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, ArrayError> {
        let (bytes, unconfirmed) = self.read_unconfirmed(offset, length)?;
        assert_eq!(unconfirmed, Unconfirmed::default());
        Ok(bytes)
    }

    pub fn read_unconfirmed(&mut self, offset: u64, length: usize) -> Result<(Vec<u8>, Unconfirmed), ArrayError> {
        let mut bytes = vec![0xEE; length];
        let unconfirmed = self.channel.read(&self.access, run(offset, length), 0, Span::of(&mut bytes))?;
        Ok((bytes, unconfirmed))
    }
}
