//! A plugin's listeners and connections, which are closed when they are dropped.
//!
//! They hold raw pointers and so stay on the thread that made them, as plugins require.

use std::ffi::c_int;
use std::ptr::null_mut;

use weft_sys::memory::Span;

use crate::PluginError;
use crate::abi::{self, DeviceHandle, Handle, Object, Table, check};
use crate::plugin::{Plugin, Version};
use crate::ring::Ring;
use crate::transfer::Direction;

/// Sends and receives match by order, so one tag is enough.
const TAG: c_int = 0;

/// Accepts one connection. If it is dropped in the middle of that, it stays open, because the plugin may still use it.
pub struct Listener {
    table: &'static Table,
    object: Object,
    device_handle: Box<DeviceHandle>,
    is_accepting: bool,
}

/// Makes one connection. Plugins keep their state in the handle, so it must not move between attempts.
pub struct Dialer {
    device: c_int,
    handle: Box<AlignedHandle>,
    device_handle: Box<DeviceHandle>,
}

/// Plugins cast a handle to their own struct.
#[repr(C, align(16))]
struct AlignedHandle(Handle);

/// One direction to one peer.
pub struct Connection {
    table: &'static Table,
    direction: Direction,
    object: Object,
    /// The plugin may keep a pointer to it.
    device_handle: Box<DeviceHandle>,
    registered: Option<(Ring, Object)>,
    /// Requests that `test` has not reported as done.
    pending: usize,
}

/// A send, receive or flush in progress.
pub struct Request(Object);

impl Listener {
    /// Listens on a device, and returns the handle for the peer.
    pub fn new(plugin: &Plugin, device: c_int) -> Result<(Self, Handle), PluginError> {
        let (table, mut object, mut handle) = (plugin.table, null_mut(), AlignedHandle([0; size_of::<Handle>()]));
        // SAFETY: both results are live for the call.
        check(unsafe { (table.listen)(device, handle.0.as_mut_ptr(), &raw mut object) }, "listen")?;
        Ok((Self { table, object, device_handle: Box::default(), is_accepting: false }, handle.0))
    }

    /// Whether `accept` was called, and has returned neither a connection nor an error.
    pub fn is_accepting(&self) -> bool {
        self.is_accepting
    }

    /// The connection, once the peer has made it.
    pub fn accept(&mut self) -> Result<Option<Connection>, PluginError> {
        let (mut object, mut device_handle) = (null_mut(), &raw mut *self.device_handle);
        // SAFETY: the listener is open, and both results are live for the call.
        let status = unsafe { (self.table.accept)(self.object, &raw mut object, &raw mut device_handle) };
        self.is_accepting = status == 0 && object.is_null();
        check(status, "accept")?;
        if object.is_null() {
            return Ok(None);
        }
        // SAFETY: the plugin has filled our struct, or replaced the pointer by null or by one to its own.
        self.device_handle.address = unsafe { device_handle.as_ref() }.map_or(0, |filled| filled.address);
        Ok(Some(Connection::new(self.table, Direction::Receive, object, std::mem::take(&mut self.device_handle))))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if self.is_accepting {
            return std::mem::forget(std::mem::take(&mut self.device_handle));
        }
        // SAFETY: the listener is closed once, and no `accept` uses it.
        let _ = check(unsafe { (self.table.close_listen)(self.object) }, "closeListen");
    }
}

impl Dialer {
    pub fn new(device: c_int, handle: Handle) -> Self {
        Self { device, handle: Box::new(AlignedHandle(handle)), device_handle: Box::default() }
    }

    /// The connection, once it is made.
    pub fn connect(&mut self, plugin: &Plugin) -> Result<Option<Connection>, PluginError> {
        let (table, handle) = (plugin.table, self.handle.0.as_mut_ptr());
        let (mut object, mut device_handle) = (null_mut(), &raw mut *self.device_handle);
        // SAFETY: the handle is from a plugin of the same name, and both results are live for the call.
        check(unsafe { (table.connect)(self.device, handle, &raw mut object, &raw mut device_handle) }, "connect")?;
        let made = || Connection::new(table, Direction::Send, object, std::mem::take(&mut self.device_handle));
        Ok((!object.is_null()).then(made))
    }
}

impl Connection {
    fn new(table: &'static Table, direction: Direction, object: Object, device_handle: Box<DeviceHandle>) -> Self {
        Self { table, direction, object, device_handle, registered: None, pending: 0 }
    }

    /// The address in GPU memory at which the plugin describes its bounce buffer; zero without one.
    pub fn unpack_address(&self) -> usize {
        self.device_handle.address
    }

    /// Registers the ring that all requests use.
    pub fn register(&mut self, version: Version, ring: Ring) -> Result<(), PluginError> {
        assert!(self.registered.is_none(), "a connection has one ring");
        let (span, mut registration) = (ring.span(), null_mut());
        let kind = if ring.is_on_gpu() { abi::GPU_MEMORY } else { abi::HOST_MEMORY };
        // SAFETY: the function is that of the table's version, and the ring outlives its registration.
        let status = unsafe {
            match version {
                Version::V7 => {
                    (self.table.register.v7)(self.object, span.base(), size(span), kind, &raw mut registration)
                }
                Version::V8 => {
                    (self.table.register.v8)(self.object, span.base(), span.len(), kind, &raw mut registration)
                }
            }
        };
        check(status, "regMr")?;
        self.registered = Some((ring, registration));
        Ok(())
    }

    pub fn ring(&self) -> &Ring {
        &self.registered.as_ref().expect("a ring is registered before use").0
    }

    /// Starts to send or receive a slot of the ring. `None` means that the plugin has no capacity now.
    pub fn post(&mut self, slot: Span) -> Result<Option<Request>, PluginError> {
        let (mut data, mut size, mut tag) = (slot.base(), size(slot), TAG);
        let (mut registration, mut request) = (self.registration(), null_mut());
        if self.direction == Direction::Send {
            // SAFETY: the connection sends, and the slot is in its ring.
            check(unsafe { (self.table.send)(self.object, data, size, tag, registration, &raw mut request) }, "isend")?;
        } else {
            let (data, size, tag, registration) = (&raw mut data, &raw mut size, &raw mut tag, &raw mut registration);
            // SAFETY: the connection receives, the slot is in its ring, and each array has one element.
            let status =
                unsafe { (self.table.receive)(self.object, 1, data, size, tag, registration, &raw mut request) };
            check(status, "irecv")?;
        }
        Ok(self.started(request))
    }

    /// Starts to make a slot that was received directly visible to the GPU. `None` means that it is visible already.
    pub fn flush(&mut self, slot: Span) -> Result<Option<Request>, PluginError> {
        let Some(flush) = self.table.flush else { return Ok(None) };
        let (mut data, mut size, mut registration, mut request) =
            (slot.base(), size(slot), self.registration(), null_mut());
        // SAFETY: as for a receive.
        let status =
            unsafe { flush(self.object, 1, &raw mut data, &raw mut size, &raw mut registration, &raw mut request) };
        check(status, "iflush")?;
        Ok(self.started(request))
    }

    /// Makes progress, and returns whether the request is done; it must not be tested again then. A receive must have
    /// brought `expected` bytes, if the plugin reports a size at all.
    pub fn test(&mut self, request: &Request, expected: Option<usize>) -> Result<bool, PluginError> {
        let (mut done, mut size) = (0, -1);
        // SAFETY: the request is pending on this connection, and both results are live for the call.
        check(unsafe { (self.table.test)(request.0, &raw mut done, &raw mut size) }, "test")?;
        if done == 0 {
            return Ok(false);
        }
        self.pending -= 1;
        match (usize::try_from(size), expected) {
            (Ok(size), Some(expected)) if size != expected => {
                Err(PluginError(format!("the network plugin received {size} bytes instead of {expected}")))
            }
            _ => Ok(true),
        }
    }

    /// Returns the fragments of the oldest unpacked receive to the plugin.
    pub fn release(&mut self, request: &Request) -> Result<(), PluginError> {
        let consumed = self.table.consumed.expect("checked when the plugin was loaded");
        // SAFETY: the request is done, and is released once.
        check(unsafe { consumed(self.object, 1, request.0) }, "irecvConsumed")
    }

    fn registration(&self) -> Object {
        self.registered.as_ref().expect("a ring is registered before use").1
    }

    fn started(&mut self, request: Object) -> Option<Request> {
        self.pending += usize::from(!request.is_null());
        (!request.is_null()).then_some(Request(request))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Errors are ignored: nothing more can be done with the connection.
        if let Some((_, registration)) = &self.registered {
            // SAFETY: the registration is this connection's, and is ended once.
            let _ = check(unsafe { (self.table.deregister)(self.object, *registration) }, "deregMr");
        }
        let close = if self.direction == Direction::Send { self.table.close_send } else { self.table.close_receive };
        // SAFETY: the connection is closed once, by the function of its direction.
        let _ = check(unsafe { close(self.object) }, "close");
        if let Some((ring, _)) = self.registered.take().filter(|_| self.pending > 0) {
            ring.retire();
        }
    }
}

fn size(span: Span) -> c_int {
    c_int::try_from(span.len()).expect("a ring has a few MiB")
}
