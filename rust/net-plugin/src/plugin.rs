//! Finds, loads and initializes a plugin, and selects one of its network devices.

use std::ffi::{CString, c_int, c_void};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use weft_cuda::Gpu;
use weft_sys::fork::Process;
use weft_sys::lock::MutexExt;

use crate::abi::{self, Properties, Table, check, text};
use crate::{PluginError, libfabric};

/// Names the plugin's library.
pub const LIBRARY_VARIABLE: &str = "WEFT_NET_PLUGIN";
const DEVICE_VARIABLE: &str = "WEFT_NET_PLUGIN_DEVICE";
/// Where UCCL looks for the plugin.
const UCCL_VARIABLE: &str = "UCCL_TCPX_PLUGIN_PATH";
const UCCL_DEFAULT: &str = "/usr/local/tcpx/lib64/libnccl-net-tcpx.so";

/// Every call of `init`, because a plugin may be initialized only once.
static INITIALIZED: Mutex<Vec<Initialization>> = Mutex::new(Vec::new());

struct Initialization {
    /// The address of the table.
    key: usize,
    process: Process,
    result: Result<(), PluginError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Version {
    V7 = 7,
    V8 = 8,
}

/// An initialized plugin. Its library stays loaded as long as the process lives.
pub struct Plugin {
    pub(crate) table: &'static Table,
    pub(crate) version: Version,
    name: String,
    library: String,
    is_named: bool,
    /// The devices that may be used; at least one.
    devices: Vec<Device>,
}

/// A network device of a plugin.
pub(crate) struct Device {
    pub number: c_int,
    name: String,
    pci_path: PathBuf,
    pub takes_gpu_memory: bool,
    /// Whether it receives into a bounce buffer.
    pub unpacks: bool,
}

impl Plugin {
    /// Loads the plugin that the environment names, or the one at UCCL's default path.
    ///
    /// # Errors
    /// There is none, it has another ABI version, it finds no usable device, or a parent process has initialized it.
    pub fn load() -> Result<Self, PluginError> {
        let named = variable(LIBRARY_VARIABLE);
        let is_named = named.is_some();
        let library = named.or_else(|| variable(UCCL_VARIABLE)).unwrap_or_else(|| UCCL_DEFAULT.to_owned());
        let had_libfabric = libfabric::is_loaded();
        let (table, version) = open(&library)?;
        if !had_libfabric && libfabric::is_loaded() {
            libfabric::save_no_messages();
        }
        initialize(table)?;
        let devices = usable_devices(table, version, variable(DEVICE_VARIABLE).as_deref())?;
        // SAFETY: the table's name is a C string.
        let name = unsafe { text(table.name) };
        for device in &devices {
            libfabric::check_device(&name, &device.name, variable("FI_TCP_MAX_SAVED").as_deref())?;
        }
        Ok(Self { table, version, name, library, is_named, devices })
    }

    /// The plugin's own name. Only plugins of the same name are connected.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether [`LIBRARY_VARIABLE`] names it.
    pub fn is_named(&self) -> bool {
        self.is_named
    }

    /// Whether it needs a GPU, and whether it can use one.
    pub(crate) fn needs_and_takes_gpu(&self) -> (bool, bool) {
        let any = |has: fn(&Device) -> bool| self.devices.iter().any(has);
        (any(|device| device.unpacks), any(|device| device.takes_gpu_memory))
    }

    /// The device that shares the most PCI bridges with the GPU; without a GPU, the first.
    pub(crate) fn nearest_device(&self, gpu: Option<Gpu>) -> &Device {
        let gpu_path =
            gpu.and_then(|gpu| Path::new("/sys/bus/pci/devices").join(gpu.pci_address()).canonicalize().ok());
        nearest(&self.devices, &gpu_path.unwrap_or_default())
    }
}

impl fmt::Display for Plugin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let devices: Vec<&str> = self.devices.iter().map(|device| device.name.as_str()).collect();
        write!(f, "{} (ABI {}) from {}, on {}", self.name, self.version as u8, self.library, devices.join(", "))
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn open(library: &str) -> Result<(&'static Table, Version), PluginError> {
    let remedy = format!("set {LIBRARY_VARIABLE} to the library of an NCCL network plugin");
    let path = CString::new(library).expect("the environment holds no zero bytes");
    // SAFETY: the path is a live C string. The user chose this library, and trusts its initializers.
    let handle = unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
    if handle.is_null() {
        // SAFETY: `dlerror` returns null or a C string of this thread.
        let cause = unsafe { text(libc::dlerror()) };
        return Err(PluginError(format!("no network plugin was loaded: {cause}; {remedy}")));
    }
    for (symbol, version) in [(c"ncclNetPlugin_v8", Version::V8), (c"ncclNetPlugin_v7", Version::V7)] {
        // SAFETY: the handle and the C string are live.
        let address = unsafe { libc::dlsym(handle, symbol.as_ptr()) };
        // SAFETY: a symbol of this name is a table of that many pointers.
        let Some(entries) = (unsafe { address.cast::<[usize; abi::ENTRIES]>().as_ref() }) else { continue };
        if let Some(null) = (0..abi::ENTRIES).find(|at| entries[*at] == 0 && !abi::OPTIONAL_ENTRIES.contains(at)) {
            return Err(PluginError(format!("entry {null} of {symbol:?} in {library} is null; {remedy}")));
        }
        // SAFETY: as above; no required function is null, and the library is never unloaded.
        return Ok((unsafe { &*address.cast::<Table>() }, version));
    }
    Err(PluginError(format!("{library} exports neither ncclNetPlugin_v8 nor ncclNetPlugin_v7; {remedy}")))
}

fn initialize(table: &'static Table) -> Result<(), PluginError> {
    let key = std::ptr::from_ref(table) as usize;
    let mut initialized = INITIALIZED.lock_unpoisoned();
    if let Some(earlier) = initialized.iter().find(|earlier| earlier.key == key) {
        if earlier.result.is_ok() && !earlier.process.is_this() {
            // aws-ofi-nccl would use the sockets of the parent, and break its connections.
            let cause = "the parent of this process initialized the network plugin before it forked";
            return Err(PluginError(format!("{cause}; fork before the first endpoint, or use the start method spawn")));
        }
        return earlier.result.clone();
    }
    // Google's plugin hangs without this variable, and has no other way to be configured. The value is UCCL's.
    // SAFETY: both are C strings. As with any `setenv`, no other thread may read the environment meanwhile; a program
    // that cannot rule this out sets the variable itself, which leaves the environment unchanged here.
    unsafe { libc::setenv(c"NCCL_DYNAMIC_CHUNK_SIZE".as_ptr(), c"524288".as_ptr(), 0) };
    // SAFETY: this is the first call, and the logger has NCCL's signature.
    let result = check(unsafe { (table.init)(abi::weft_plugin_log) }, "init");
    initialized.push(Initialization { key, process: Process::this(), result: result.clone() });
    result
}

/// All devices, or the one whose name or number is `wanted`.
fn usable_devices(table: &Table, version: Version, wanted: Option<&str>) -> Result<Vec<Device>, PluginError> {
    let mut count = 0;
    // SAFETY: the result is live for the call.
    check(unsafe { (table.devices)(&raw mut count) }, "devices")?;
    let describe = if version == Version::V7 { describe::<()> } else { describe::<c_int> };
    let mut devices = (0..count).map(|number| describe(table, number)).collect::<Result<Vec<_>, _>>()?;
    if devices.is_empty() {
        return Err(PluginError("the network plugin found no device; set NCCL_DEBUG=INFO for its log".to_owned()));
    }
    let Some(wanted) = wanted else { return Ok(devices) };
    let names = devices.iter().map(|device| device.name.clone()).collect::<Vec<_>>().join(", ");
    devices.retain(|device| device.name == wanted || wanted.parse() == Ok(device.number));
    if devices.is_empty() {
        return Err(PluginError(format!("{DEVICE_VARIABLE} is {wanted:?}; set it to one of {names}, or unset it")));
    }
    Ok(devices)
}

fn describe<AddedInV8>(table: &Table, number: c_int) -> Result<Device, PluginError> {
    // SAFETY: all fields are numbers or pointers, for which zero is valid.
    let mut properties: Properties<AddedInV8> = unsafe { std::mem::zeroed() };
    // SAFETY: the caller chose the layout of the table's version.
    check(unsafe { (table.properties)(number, (&raw mut properties).cast::<c_void>()) }, "getProperties")?;
    // SAFETY: the plugin sets both to C strings, or leaves them null.
    let (name, pci_path) = unsafe { (text(properties.name), text(properties.pci_path).into()) };
    let unpacks = match (properties.device_type, properties.device_version) {
        (abi::DEVICE_DIRECT, _) => false,
        (abi::DEVICE_UNPACK, abi::UNPACK_VERSION) if table.consumed.is_some() => true,
        (kind, version) => {
            let detail = format!("device {name} needs GPU code of type {kind}, version {version}, which Weft lacks");
            return Err(PluginError(format!("{detail}; use a plugin with type 0, or with type 1 in version 7")));
        }
    };
    Ok(Device { number, name, pci_path, takes_gpu_memory: properties.memory_kinds & abi::GPU_MEMORY != 0, unpacks })
}

fn nearest<'a>(devices: &'a [Device], gpu_path: &Path) -> &'a Device {
    let shared =
        |device: &&Device| device.pci_path.iter().zip(gpu_path).take_while(|(one, other)| one == other).count();
    // Of equal elements, `max_by_key` returns the last.
    devices.iter().rev().max_by_key(shared).expect("a plugin has a device")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_behind_the_same_bridge_is_nearest() {
        let devices: Vec<Device> = (0..)
            .zip(["/sys/pci0/a/nic", "/sys/pci1/b/nic", "/sys/pci1/c/nic"])
            .map(|(number, path)| Device {
                number,
                name: String::new(),
                pci_path: path.into(),
                takes_gpu_memory: true,
                unpacks: false,
            })
            .collect();
        let chosen = ["/sys/pci1/c/gpu", "/sys/pci1/d/gpu", ""].map(|gpu| nearest(&devices, Path::new(gpu)).number);
        assert_eq!(chosen, [2, 1, 0]);
    }
}
