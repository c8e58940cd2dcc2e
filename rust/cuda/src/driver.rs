//! Loads CUDA's driver on first use. Weft does not link against it, so one build runs with and without a GPU.

use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::fmt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The name under which every installation of the driver has it.
const SONAME: &str = "libcuda.so.1";
/// Names another library with the driver's functions; the tests load their double by it.
pub const LIBRARY_VARIABLE: &str = "WEFT_CUDA_LIBRARY";
/// `CUDA_ERROR_NOT_READY`: the work is still running.
pub const NOT_READY: c_int = 600;

/// Why GPU memory cannot be used, in one sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CudaError(pub String);

impl fmt::Display for CudaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CudaError {}

macro_rules! table {
    ($($field:ident = $symbol:literal ($($argument:ty),*);)*) => {
        /// The driver's functions that Weft calls. Their reference is CUDA's driver API.
        pub struct Driver {
            $(pub $field: unsafe extern "C" fn($($argument),*) -> c_int,)*
        }

        impl Driver {
            fn load(name: &str) -> Result<Self, CudaError> {
                let path = CString::new(name).map_err(|_| CudaError(format!("{name:?} is not the name of a library")))?;
                // SAFETY: the name is a live C string. The driver's initialisers expect to run in any process.
                let handle = unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL) };
                if handle.is_null() {
                    return Err(CudaError(format!("{name} was not found; install NVIDIA's driver")));
                }
                Ok(Self {
                    $($field: {
                        // SAFETY: the handle and the C string are live.
                        let address = unsafe { libc::dlsym(handle, concat!($symbol, "\0").as_ptr().cast()) };
                        if address.is_null() {
                            return Err(CudaError(format!("{name} lacks {}; it is too old", $symbol)));
                        }
                        // SAFETY: the type of the function with this name, as in cuda.h.
                        unsafe { std::mem::transmute::<*mut c_void, unsafe extern "C" fn($($argument),*) -> c_int>(address) }
                    },)*
                })
            }
        }
    };
}

/// `CUipcMemHandle`: names an allocation for other processes of this machine.
#[repr(C)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IpcHandle(pub [u8; 64]);

/// A context, stream, event, module or function of the driver.
pub type Handle = *mut c_void;

table! {
    init = "cuInit" (c_uint);
    device_count = "cuDeviceGetCount" (*mut c_int);
    device = "cuDeviceGet" (*mut c_int, c_int);
    device_name = "cuDeviceGetName" (*mut c_char, c_int, c_int);
    device_attribute = "cuDeviceGetAttribute" (*mut c_int, c_int, c_int);
    retain_context = "cuDevicePrimaryCtxRetain" (*mut Handle, c_int);
    push_context = "cuCtxPushCurrent_v2" (Handle);
    pop_context = "cuCtxPopCurrent_v2" (*mut Handle);
    allocate = "cuMemAlloc_v2" (*mut u64, usize);
    free = "cuMemFree_v2" (u64);
    allocate_host = "cuMemHostAlloc" (*mut *mut c_void, usize, c_uint);
    pointer_attribute = "cuPointerGetAttribute" (*mut c_void, c_int, u64);
    copy_in = "cuMemcpyHtoDAsync_v2" (u64, *const c_void, usize, Handle);
    copy_out = "cuMemcpyDtoHAsync_v2" (*mut c_void, u64, usize, Handle);
    copy = "cuMemcpyAsync" (u64, u64, usize, Handle);
    address_range = "cuMemGetAddressRange_v2" (*mut u64, *mut usize, u64);
    export = "cuIpcGetMemHandle" (*mut IpcHandle, u64);
    import = "cuIpcOpenMemHandle_v2" (*mut u64, IpcHandle, c_uint);
    close_import = "cuIpcCloseMemHandle" (u64);
    create_stream = "cuStreamCreateWithPriority" (*mut Handle, c_uint, c_int);
    create_event = "cuEventCreate" (*mut Handle, c_uint);
    record_event = "cuEventRecord" (Handle, Handle);
    query_event = "cuEventQuery" (Handle);
    destroy_event = "cuEventDestroy_v2" (Handle);
    load_module = "cuModuleLoadData" (*mut Handle, *const c_void);
    module_function = "cuModuleGetFunction" (*mut Handle, Handle, *const c_char);
    launch = "cuLaunchKernel" (Handle, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, c_uint, Handle, *mut *mut c_void, *mut *mut c_void);
    error_name = "cuGetErrorName" (c_int, *mut *const c_char);
}

impl Driver {
    /// Turns the driver's status into an error that says what was attempted.
    pub fn check(&self, status: c_int, doing: &str) -> Result<(), CudaError> {
        if status == 0 {
            return Ok(());
        }
        let mut name = std::ptr::null();
        // SAFETY: `name` is live for the call. The driver sets it to a static string, or to null.
        let name = unsafe {
            (self.error_name)(status, &raw mut name);
            if name.is_null() { format!("error {status}") } else { CStr::from_ptr(name).to_string_lossy().into_owned() }
        };
        Err(CudaError(format!("{doing} failed: the GPU's driver returned {name}")))
    }
}

fn library_name() -> String {
    let named = std::env::var_os(LIBRARY_VARIABLE).filter(|name| !name.is_empty()).map(PathBuf::from);
    named.map_or_else(|| SONAME.to_owned(), |path| path.display().to_string())
}

/// Whether this process has loaded the driver, by this module or by another library.
pub fn is_loaded() -> bool {
    static LOADED: AtomicBool = AtomicBool::new(false);
    if !LOADED.load(Ordering::Relaxed)
        && let Ok(path) = CString::new(library_name())
    {
        // SAFETY: the name is a live C string, and nothing is loaded. A handle keeps the library loaded, as it is
        // anyway.
        let handle = unsafe { libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_NOLOAD) };
        LOADED.store(!handle.is_null(), Ordering::Relaxed);
    }
    LOADED.load(Ordering::Relaxed)
}

/// The driver, loaded and initialised by the first call. It stays loaded as long as the process lives.
///
/// # Errors
/// There is no driver, or it finds no GPU.
pub fn driver() -> Result<&'static Driver, CudaError> {
    static DRIVER: OnceLock<Driver> = OnceLock::new();
    if let Some(loaded) = DRIVER.get() {
        return Ok(loaded);
    }
    // A failure is not remembered: the driver may be installed later.
    let driver = Driver::load(&library_name())?;
    // SAFETY: initialising takes no memory of ours, and may be repeated.
    driver.check(unsafe { (driver.init)(0) }, "starting CUDA")?;
    Ok(DRIVER.get_or_init(|| driver))
}
