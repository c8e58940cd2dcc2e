//! Decides which processes on this host get access to this one's memory, and to what.
//!
//! An endpoint serves processes of the same user. Its buffers can be copied in both directions. Extents that a server
//! lends can only be read: writes stay on TCP, where the newest writer fences older ones and written pages are
//! recorded.
//!
//! A lender also hands its extents to processes of other users, which map and read them. Such a client has already
//! opened the extent over TCP, and presents the same grant here. The kernel allows it to read the memory and nothing
//! else, and its gates are on a counter page of its own. Small extents share a file, so other users read those over TCP.

use std::io;
use std::sync::Arc;

use weft_cuda::SharedMemory;
use weft_sys::local_peer::{Credentials, user};
use weft_transport::{Granted, Identity, Server};
use weft_wire::{Advert, Code, Range, Refusal};

use crate::ipc::GPU_INDEX;
use crate::ipc::sharing_server::{AccessPolicy, AttachRequest, GrantedMemory, IpcServer, Right, lost};
use crate::registered_buffers::Memory;

/// Decides access to an endpoint's buffers, and to the extents of its server.
struct Owned {
    memory: Arc<Memory>,
    extents: Extents,
}

/// Serves an endpoint's memory to processes of the same user, under a name of its own.
///
/// # Errors
/// No UNIX sockets, or out of descriptors or threads.
pub fn serve_endpoint(identity: &Arc<Identity>, memory: Arc<Memory>, server: &Arc<Server>) -> io::Result<IpcServer> {
    let mut random = [0u8; 16];
    weft_sys::random::fill(&mut random)?;
    let name = format!("weft-{:032x}", u128::from_le_bytes(random));
    let extents = Extents(Arc::clone(server));
    let owned = Owned { memory, extents };
    IpcServer::start(move || vec![name.clone()], identity.incarnation, owned, server)
}

impl AccessPolicy for Owned {
    fn accepts_client(&self, who: &Credentials) -> bool {
        who.user == user()
    }

    /// Has the server check an `open`, and returns the memory of the buffer or the extent.
    fn examine(&self, record: &[u8], who: &Credentials) -> Result<GrantedMemory, Refusal> {
        let asked = AttachRequest::decode(record)?;
        let index = if asked.index == GPU_INDEX { 0 } else { asked.index };
        let granted = self.extents.0.examine(index.into(), asked.life, asked.opening)?;
        let extent = &granted.extent;
        if extent.is_on_gpu() != (asked.index == GPU_INDEX) {
            return Err(Refusal::new(Code::NotSupported, "this is GPU memory, or was mistaken for it"));
        }
        let Some(buffer) = Advert::buffer_of(&extent.region_id) else { return shared_extent(&granted, who) };
        let reachable = self.memory.reachable(buffer).ok_or_else(lost)?;
        let gpu = if extent.is_on_gpu() {
            let shared = SharedMemory::of(reachable.span);
            Some(shared.map_err(|cause| Refusal::new(Code::NotSupported, cause.to_string()))?)
        } else {
            None
        };
        let lent = self.memory.lent(reachable.span);
        let lent = lent.and_then(|(mapping, offset)| Some((mapping.lent()?.try_clone_to_owned().ok()?, offset)));
        Ok(GrantedMemory {
            right: Right::Buffer(buffer),
            base: reachable.span.base() as u64,
            size: reachable.span.len() as u64,
            writable: granted.rights.can_write() && reachable.writable,
            expires_at_ms: granted.expires_at_ms,
            lent,
            is_small: false,
            gpu,
        })
    }

    fn holds(&self, right: &Right) -> bool {
        let Right::Buffer(buffer) = *right else { return self.extents.holds(right) };
        // A withdrawal raises the buffer's gate above every grant before it does anything else.
        let extent = self.extents.0.store().find(&Advert::region_id(buffer), 0);
        extent.is_some_and(|extent| extent.gate.generation() < u64::MAX) && self.memory.reachable(buffer).is_some()
    }
}

/// Decides access to the extents that a server lends.
pub struct Extents(pub Arc<Server>);

impl IpcServer {
    /// Hands over what `server` lends, under the lender's `identity`.
    ///
    /// # Errors
    /// No UNIX sockets, or out of descriptors or threads.
    pub fn lend(server: &Arc<Server>, identity: &Identity) -> io::Result<Self> {
        let own = identity.clone();
        Self::start(move || own.own_ipc_sockets(), identity.incarnation, Extents(Arc::clone(server)), server)
    }
}

impl AccessPolicy for Extents {
    fn accepts_client(&self, _who: &Credentials) -> bool {
        true
    }

    /// Checks an `open` as the server would, and returns the extent's memory to be mapped.
    fn examine(&self, record: &[u8], who: &Credentials) -> Result<GrantedMemory, Refusal> {
        let asked = AttachRequest::decode(record)?;
        shared_extent(&self.0.examine(asked.index.into(), asked.life, asked.opening)?, who)
    }

    /// Whether the extent still exists, under no newer generation, and has not spilled.
    fn holds(&self, right: &Right) -> bool {
        let Right::Extent(region_id, index, generation) = right else { return false };
        let extent = self.0.store().find(region_id, *index);
        extent.is_some_and(|extent| extent.gate.generation() <= *generation && extent.is_shared())
    }
}

/// The memory of an extent, to be mapped for reading.
fn shared_extent(granted: &Granted, who: &Credentials) -> Result<GrantedMemory, Refusal> {
    let extent = &granted.extent;
    // A lane names its writer, and checks its gate at every read. A program that maps the extent into its window
    // does neither.
    let is_revocable = granted.writer != (0, 0);
    let small = if is_revocable && who.user == user() { extent.share_small() } else { None };
    let is_small = small.is_some();
    let whole = || Some((extent.share(is_revocable)?, Range { offset: 0, length: extent.size_bytes() }));
    let (lent, range) =
        small.or_else(whole).ok_or_else(|| Refusal::new(Code::NotSupported, "this extent is not shared directly"))?;
    Ok(GrantedMemory {
        right: Right::Extent(Arc::clone(&extent.region_id), extent.index, granted.generation),
        base: 0,
        size: range.length,
        writable: false,
        expires_at_ms: granted.expires_at_ms,
        lent: Some((lent, range.offset)),
        is_small,
        gpu: None,
    })
}
