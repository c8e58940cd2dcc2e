//! NCCL's network ABI, versions 7 and 8. The reference is `ext-net` in NCCL's repository.

use std::ffi::{CStr, c_char, c_int, c_ulong, c_void};

use crate::PluginError;

/// What a peer needs to connect to a listener (`NCCL_NET_HANDLE_MAXSIZE` bytes).
pub type Handle = [u8; 128];

/// `NCCL_PTR_HOST` and `NCCL_PTR_CUDA`.
pub const HOST_MEMORY: c_int = 1;
pub const GPU_MEMORY: c_int = 2;
/// `NCCL_NET_DEVICE_HOST` and `NCCL_NET_DEVICE_UNPACK`.
pub const DEVICE_DIRECT: c_int = 0;
pub const DEVICE_UNPACK: c_int = 1;
/// `NCCL_NET_DEVICE_UNPACK_VERSION`.
pub const UNPACK_VERSION: c_int = 7;

/// A listener, connection, registration or request of the plugin.
pub type Object = *mut c_void;
type Logger = unsafe extern "C" fn(c_int, c_ulong, *const c_char, c_int, *const c_char, ...);
pub type RegisterV7 = unsafe extern "C" fn(Object, *mut u8, c_int, c_int, *mut Object) -> c_int;
pub type RegisterV8 = unsafe extern "C" fn(Object, *mut u8, usize, c_int, *mut Object) -> c_int;

/// `ncclNet_v7_t` and `ncclNet_v8_t`. They differ in the properties, and in the size that `regMr` takes.
#[repr(C)]
pub struct Table {
    pub name: *const c_char,
    pub init: unsafe extern "C" fn(Logger) -> c_int,
    pub devices: unsafe extern "C" fn(*mut c_int) -> c_int,
    pub properties: unsafe extern "C" fn(c_int, *mut c_void) -> c_int,
    pub listen: unsafe extern "C" fn(c_int, *mut u8, *mut Object) -> c_int,
    pub connect: unsafe extern "C" fn(c_int, *mut u8, *mut Object, *mut *mut DeviceHandle) -> c_int,
    pub accept: unsafe extern "C" fn(Object, *mut Object, *mut *mut DeviceHandle) -> c_int,
    pub register: Register,
    _register_dma_buf: *const c_void,
    pub deregister: unsafe extern "C" fn(Object, Object) -> c_int,
    pub send: unsafe extern "C" fn(Object, *mut u8, c_int, c_int, Object, *mut Object) -> c_int,
    pub receive:
        unsafe extern "C" fn(Object, c_int, *mut *mut u8, *mut c_int, *mut c_int, *mut Object, *mut Object) -> c_int,
    pub flush: Option<unsafe extern "C" fn(Object, c_int, *mut *mut u8, *mut c_int, *mut Object, *mut Object) -> c_int>,
    pub test: unsafe extern "C" fn(Object, *mut c_int, *mut c_int) -> c_int,
    pub close_send: unsafe extern "C" fn(Object) -> c_int,
    pub close_receive: unsafe extern "C" fn(Object) -> c_int,
    pub close_listen: unsafe extern "C" fn(Object) -> c_int,
    _device_registration: *const c_void,
    pub consumed: Option<unsafe extern "C" fn(Object, c_int, Object) -> c_int>,
}

pub const ENTRIES: usize = 19;
/// The entries of a [`Table`] that may be null.
pub const OPTIONAL_ENTRIES: [usize; 4] = [8, 12, 17, 18];

// SAFETY: a table is constant, and its library is never unloaded.
unsafe impl Sync for Table {}

#[repr(C)]
pub union Register {
    pub v7: RegisterV7,
    pub v8: RegisterV8,
}

/// `ncclNetProperties_v7_t` with `()`, and `ncclNetProperties_v8_t` with `c_int`.
#[repr(C)]
pub struct Properties<AddedInV8> {
    pub name: *const c_char,
    pub pci_path: *const c_char,
    _guid: u64,
    pub memory_kinds: c_int,
    _registration_is_global: AddedInV8,
    _speed: c_int,
    _port: c_int,
    _latency: f32,
    _connections_max: c_int,
    _receives_max: c_int,
    pub device_type: c_int,
    pub device_version: c_int,
}

/// `ncclNetDeviceHandle_v7_t`, which version 8 shares.
#[repr(C)]
#[derive(Default)]
pub struct DeviceHandle {
    _device_type: c_int,
    _device_version: c_int,
    /// An address in GPU memory.
    pub address: usize,
    _size: usize,
    _needs_progress: c_int,
}

const _: () = {
    assert!(size_of::<Table>() == ENTRIES * size_of::<usize>());
    assert!(std::mem::offset_of!(Properties<()>, device_type) == 48);
    assert!(std::mem::offset_of!(Properties<c_int>, device_type) == 52);
    assert!(size_of::<DeviceHandle>() == 32);
};

unsafe extern "C" {
    pub fn weft_plugin_log(level: c_int, flags: c_ulong, file: *const c_char, line: c_int, format: *const c_char, ...);
    safe fn weft_plugin_warning() -> *mut c_char;
}

/// Turns the `ncclResult_t` of this thread's last call into an error, with the warning that the call logged.
pub fn check(status: c_int, call: &str) -> Result<(), PluginError> {
    let warning = weft_plugin_warning();
    // SAFETY: the buffer belongs to this thread, and always holds a C string.
    let logged = (status != 0).then(|| unsafe { text(warning) });
    // SAFETY: as above.
    unsafe { warning.write(0) };
    let Some(logged) = logged else { return Ok(()) };
    let cause = if logged.is_empty() { "set NCCL_DEBUG=INFO for its log" } else { logged.trim_end() };
    Err(PluginError(format!("the network plugin's {call} returned error {status}; {cause}")))
}

/// Copies a string of the plugin; null gives an empty one.
///
/// # Safety
/// `string` is null or a C string.
pub unsafe fn text(string: *const c_char) -> String {
    // SAFETY: as the caller promises.
    if string.is_null() { String::new() } else { unsafe { CStr::from_ptr(string) }.to_string_lossy().into_owned() }
}
