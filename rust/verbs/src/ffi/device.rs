//! An RDMA device, its first active port, and protection domains.

use std::ffi::c_int;
use std::sync::Arc;

use super::c_structures::*;
use super::gid_choice::choose_gid;
use super::library::{DeviceList, Library};
use crate::VerbsError;

/// The port in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    /// Its number on the device, from one.
    pub number: u8,
    /// Its address (LID) in an InfiniBand subnet; zero on Ethernet.
    pub lid: u16,
    /// Its path MTU, as the number the library uses: `128 << mtu` bytes.
    pub mtu: u32,
    /// Its global address (GID).
    pub gid: ibv_gid,
    /// The index of that address in the port's table.
    pub gid_index: u8,
    /// Whether packets need the global address: always over Ethernet, and on some virtual functions of InfiniBand.
    pub needs_global_address: bool,
    /// Most reads outstanding on one queue pair that this side started.
    pub reads_out_max: u8,
    /// Most reads that one queue pair answers at once.
    pub reads_in_max: u8,
    /// Most entries in one send queue.
    pub work_max: u32,
}

/// An event that the device reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceEvent {
    /// The device failed or was removed: it can no longer be used.
    Fatal,
    /// The port went down.
    PortDown,
    /// The port came up.
    PortUp,
    /// The port's addresses changed: peers that know the old ones can no longer connect.
    AddressChanged,
    /// A queue pair failed for a reason that no work request reports.
    QueuePair,
    /// Any other event, or one of another port, by its number.
    Other(u32),
}

/// An open device.
pub struct Device {
    pub(super) library: Arc<Library>,
    pub(super) context: *mut ibv_context,
    name: String,
    port: Port,
}

// SAFETY: libibverbs' contexts may be used from several threads at once (its manual: "thread safe"), and our fields do
// not change.
unsafe impl Send for Device {}
// SAFETY: as above.
unsafe impl Sync for Device {}

impl Device {
    /// Opens the device named `wanted`, or the first one with an active port.
    ///
    /// # Errors
    /// `Unavailable`, with the existing devices and what is wrong with each.
    pub fn open(library: &Arc<Library>, wanted: Option<&str>) -> Result<Arc<Self>, VerbsError> {
        let list = DeviceList::get(library)?;
        let mut seen = Vec::new();
        for device in list.devices() {
            let name = list.name(device);
            if wanted.is_some_and(|wanted| wanted != name) {
                seen.push(format!("{name} was not selected"));
                continue;
            }
            // SAFETY: the device is from a list that is still held.
            let context = unsafe { (library.table.open_device)(device) };
            if context.is_null() {
                seen.push(format!("{name} cannot be opened ({})", std::io::Error::last_os_error()));
                continue;
            }
            match find_port(library, context, &name) {
                Ok(port) => {
                    let opened = Self { library: Arc::clone(library), context, name, port };
                    // SAFETY: the library keeps the descriptor open for as long as the context is.
                    make_nonblocking(unsafe { (*context).async_fd })?;
                    return Ok(Arc::new(opened));
                }
                Err(why) => {
                    // SAFETY: just opened, and nothing was created on it.
                    unsafe { (library.table.close_device)(context) };
                    seen.push(why);
                }
            }
        }
        let why = if seen.is_empty() { "there are no devices".to_owned() } else { seen.join("; ") };
        Err(VerbsError::Unavailable(why))
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The port in use.
    pub fn port(&self) -> &Port {
        &self.port
    }

    /// The next event from the device; `None` if there is none.
    pub fn next_event(&self) -> Option<DeviceEvent> {
        let mut event = ibv_async_event { element: std::ptr::null_mut(), event_type: 0 };
        // SAFETY: the context is open, `event` is live, and the descriptor is non-blocking.
        if unsafe { (self.library.table.get_async_event)(self.context, &raw mut event) } != 0 {
            return None;
        }
        // SAFETY: the event was just returned, and is acknowledged once. Otherwise the object that it concerns could
        // never be destroyed.
        unsafe { (self.library.table.ack_async_event)(&raw mut event) };
        // SAFETY: the union is initialized, and begins with the port's number in the events of ports.
        let port_number = unsafe { (&raw const event.element).cast::<c_int>().read() };
        let is_own_port = port_number == c_int::from(self.port.number);
        Some(match event.event_type {
            IBV_EVENT_DEVICE_FATAL => DeviceEvent::Fatal,
            IBV_EVENT_PORT_ERR if is_own_port => DeviceEvent::PortDown,
            IBV_EVENT_PORT_ACTIVE if is_own_port => DeviceEvent::PortUp,
            IBV_EVENT_LID_CHANGE | IBV_EVENT_GID_CHANGE if is_own_port => DeviceEvent::AddressChanged,
            IBV_EVENT_QP_FATAL | IBV_EVENT_QP_REQ_ERR | IBV_EVENT_QP_ACCESS_ERR => DeviceEvent::QueuePair,
            other => DeviceEvent::Other(other),
        })
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: opened by us and closed once. Everything created on it holds a reference to this object, so none of
        // it exists any more.
        unsafe { (self.library.table.close_device)(self.context) };
    }
}

pub(super) fn make_nonblocking(descriptor: i32) -> Result<(), VerbsError> {
    // SAFETY: plain system calls on a descriptor that is open.
    let rc = unsafe {
        let flags = libc::fcntl(descriptor, libc::F_GETFL);
        if flags < 0 { flags } else { libc::fcntl(descriptor, libc::F_SETFL, flags | libc::O_NONBLOCK) }
    };
    if rc < 0 { Err(VerbsError::last("making a device's descriptor non-blocking")) } else { Ok(()) }
}

/// The first active port, or why there is none.
fn find_port(library: &Library, context: *mut ibv_context, name: &str) -> Result<Port, String> {
    // SAFETY: an all-zero structure of numbers, filled by the call.
    let mut attributes: ibv_device_attr = unsafe { std::mem::zeroed() };
    // SAFETY: the context is open and the structure live.
    if unsafe { (library.table.query_device)(context, &raw mut attributes) } != 0 {
        return Err(format!("{name} does not report its capabilities"));
    }
    for number in 1..=attributes.phys_port_cnt.max(1) {
        let mut port = ibv_port_attr::default();
        // SAFETY: as above. The exported function fills in the older, shorter structure; the rest stays zero.
        let failed = unsafe { (library.table.query_port)(context, number, &raw mut port) } != 0;
        if failed || port.state != IBV_PORT_ACTIVE {
            continue;
        }
        let is_ethernet = port.link_layer == IBV_LINK_LAYER_ETHERNET;
        let Some((gid_index, gid)) = choose_gid(library, context, name, number, port.gid_tbl_len, is_ethernet) else {
            continue;
        };
        let small = |value: i32| u8::try_from(value.clamp(1, 16)).expect("clamped");
        return Ok(Port {
            number,
            lid: port.lid,
            mtu: port.active_mtu.clamp(1, 5),
            gid,
            gid_index,
            needs_global_address: is_ethernet || port.flags & IBV_QPF_GRH_REQUIRED != 0,
            reads_out_max: small(attributes.max_qp_init_rd_atom),
            reads_in_max: small(attributes.max_qp_rd_atom),
            work_max: u32::try_from(attributes.max_qp_wr).unwrap_or(0),
        });
    }
    Err(format!("{name} has no port that is up and has an address"))
}

/// A protection domain: keys work only on queue pairs of the same domain.
pub struct Domain {
    pub(super) device: Arc<Device>,
    pub(super) pd: *mut ibv_pd,
}

// SAFETY: as for `Device`.
unsafe impl Send for Domain {}
// SAFETY: as for `Device`.
unsafe impl Sync for Domain {}

impl Domain {
    /// Creates a domain.
    ///
    /// # Errors
    /// The kernel's.
    pub fn new(device: &Arc<Device>) -> Result<Arc<Self>, VerbsError> {
        // SAFETY: the context is open.
        let pd = unsafe { (device.library.table.alloc_pd)(device.context) };
        if pd.is_null() {
            return Err(VerbsError::last("creating a protection domain"));
        }
        Ok(Arc::new(Self { device: Arc::clone(device), pd }))
    }

    /// Its device.
    pub fn device(&self) -> &Arc<Device> {
        &self.device
    }
}

impl Drop for Domain {
    fn drop(&mut self) {
        // SAFETY: created by us and freed once. Memory and queue pairs hold a reference to this object, so none exists
        // any more.
        unsafe { (self.device.library.table.dealloc_pd)(self.pd) };
    }
}
