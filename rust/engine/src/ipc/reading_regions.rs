//! Lets a region's window read extents of a lender on the same host directly from mapped memory.
//!
//! The TCP connection stays for hellos, opens, writes and messages. Each extent opened there is requested again over a
//! UNIX socket, with the same grant, and mapped. Reads are then copies out of the mapping, and the bitmap behind the
//! content tells which pages were never written.
//!
//! What if the extent is taken back, the grant expires or the lender is gone? The read is sent over TCP, which returns
//! the right answer or error. What if the lender is stopped? Reads still work, as with RDMA, while requests over TCP
//! end at their deadline.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use weft_sys::clock;
use weft_sys::local_peer::{Connection, RECORD_BYTES_MAX};
use weft_transport::{Driven, Identity, Lane, PeerIdentity, TcpDriven, TcpLane, TransportError, Upgrade};
use weft_wire::encode_opening;

use crate::ipc::Watch;
use crate::ipc::asking_for_access;
use crate::ipc::mapped_buffers::LocalPeer;
use crate::ipc::mapped_extents::{ANSWER_MAX, IpcCounters, MappedExtents};
use crate::ipc::mapped_lane::MappedLane;
use crate::ipc::sharing_server::AttachRequest;

/// Upgrades connections to lenders on this host; for all others it uses `otherwise`.
pub struct IpcUpgrade {
    identity: Arc<Identity>,
    watch: Arc<Watch>,
    now_ms: fn() -> u64,
    otherwise: Option<Arc<dyn Upgrade>>,
    counters: Arc<IpcCounters>,
}

impl IpcUpgrade {
    /// Creates the upgrade for this process; `now_ms` is the clock that tells when grants expire.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn new(
        identity: Arc<Identity>,
        now_ms: fn() -> u64,
        otherwise: Option<Arc<dyn Upgrade>>,
    ) -> std::io::Result<Self> {
        let watch = Arc::new(Watch::new(now_ms)?);
        Ok(Self { identity, watch, now_ms, otherwise, counters: Arc::default() })
    }

    /// The same upgrade, with `otherwise` for lenders on other machines. Both share one watch and one set of counters.
    #[must_use]
    pub fn or(&self, otherwise: Option<Arc<dyn Upgrade>>) -> Self {
        let (identity, watch) = (Arc::clone(&self.identity), Arc::clone(&self.watch));
        Self { identity, watch, now_ms: self.now_ms, otherwise, counters: Arc::clone(&self.counters) }
    }

    /// Whether this incarnation of a lender listens on this host; the kernel answers at once.
    pub fn finds(&self, lender: &str, incarnation: u64) -> bool {
        Connection::connect(&self.identity.ipc_socket(lender, incarnation)).is_ok()
    }

    /// The memory of a lender's extents, for mapping. `None` for those that it does not hand over, and for all if it is
    /// not on this host.
    pub fn borrow(&self, lender: &str, incarnation: u64, indices: &[u32], grant: &[u8]) -> Vec<Option<OwnedFd>> {
        let deadline = clock::now() + ANSWER_MAX;
        let socket = self.identity.ipc_socket(lender, incarnation);
        let Ok(met) = asking_for_access::connect_owner(&socket, incarnation, deadline) else {
            return indices.iter().map(|_| None).collect();
        };
        let opening = [&encode_opening(0, 0)[..], &self.identity.keyring.refresh(grant)].concat();
        let ask = |index: &u32| {
            let record = AttachRequest { index: *index, life: incarnation, opening: &opening }.encode();
            met.connection.send(&record, None).ok()?;
            let mut answer = [0u8; RECORD_BYTES_MAX];
            let (length, descriptor) =
                asking_for_access::receive_record(&met.connection, &mut answer, deadline).ok()?;
            asking_for_access::granted(&answer[..length])?.ok()?;
            descriptor
        };
        indices.iter().map(ask).collect()
    }

    /// Connects to a lender on this host. One on another machine has no such socket here, which the kernel reports at once.
    fn meet(&self, peer: &PeerIdentity, deadline: Instant) -> Option<MappedExtents> {
        let socket = self.identity.ipc_socket(&peer.name, peer.incarnation);
        let met = asking_for_access::connect_owner(&socket, peer.incarnation, deadline.min(clock::now() + ANSWER_MAX))
            .ok()?;
        self.counters.upgrades.fetch_add(1, Ordering::Relaxed);
        let local_peer = LocalPeer::new(met.connection, met.counter_page);
        Some(MappedExtents::new(local_peer, Arc::clone(&self.watch), self.now_ms, Arc::clone(&self.counters)))
    }

    /// The counters so far.
    pub fn counters(&self) -> &Arc<IpcCounters> {
        &self.counters
    }
}

impl Upgrade for IpcUpgrade {
    fn drive(&self, lane: TcpLane, deadline: Instant) -> Result<Box<dyn Driven>, TransportError> {
        match (self.meet(lane.peer(), deadline), &self.otherwise) {
            (Some(extents), _) => Ok(Box::new(MappedLane::new(TcpDriven::over(lane), extents))),
            (None, Some(otherwise)) => otherwise.drive(lane, deadline),
            (None, None) => Ok(Box::new(TcpDriven::over(lane))),
        }
    }

    fn is_due(&self) -> bool {
        self.otherwise.as_ref().is_some_and(|otherwise| otherwise.is_due())
    }

    fn note_stall(&self, error: &TransportError) {
        self.otherwise.iter().for_each(|otherwise| otherwise.note_stall(error));
    }
}
