//! `weft.h`: the engine for C, with the names of uccl_engine. This crate only converts.
//!
//! The header is the contract of every function here: pointers must be as it says, and handles must have been returned
//! by this library and not yet destroyed. `handles` has the objects behind the handles.

#![allow(clippy::missing_safety_doc, reason = "weft.h says what callers promise, once for all of them")]
#![allow(missing_docs, reason = "weft.h says what each does")]

/// Runs `work` with the object behind a handle; returns -1, or the value `$none`, if the handle is null.
macro_rules! with {
    ($handle:expr, $none:expr) => {
        // SAFETY: a handle that is not null was made by `Box::into_raw` in `create`, `connect` or `accept` and has not
        // been destroyed, as the header requires; all of its state is shared behind locks.
        match unsafe { $handle.as_ref() } {
            Some(found) => found,
            None => return $crate::handles::fail_with("the handle is null", $none),
        }
    };
}

mod coordinator;
mod coordinator_http;
mod coordinator_tls;
mod failover;
mod handles;
mod net_plugin;
mod notifications;
mod own_address;
mod page_reader;
mod pager;
mod peer_finder;
mod peers;
mod range_record;
mod shared_memory;
mod variables;

use std::borrow::Cow;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::time::{Duration, Instant};

use weft_engine::{Direction, Failure, Part};
use weft_sys::memory::Span;
use weft_wire::{ITEM_BYTES, Item};

use handles::{Conn, Engine, fail_with};
pub use page_reader::PageReader;
pub use pager::{PagerNode, start_pager};

/// The size of IPC info in weft.h.
const IPC_INFO_BYTES: usize = 128;

/// How long accepting waits: in effect, until a peer comes or `uccl_engine_stop_accept` is called.
const ACCEPT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

#[unsafe(no_mangle)]
pub extern "C" fn weft_last_error() -> *const c_char {
    handles::last_error()
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_set_last_error(reason: *const c_char) {
    // SAFETY: a C string if it is not null, as the header requires.
    fail_with(unsafe { text(reason) }.unwrap_or_default(), ());
}

#[unsafe(no_mangle)]
pub extern "C" fn uccl_engine_create(_num_cpus: c_int, _in_python: bool) -> *mut Engine {
    handle(Engine::start(None))
}

#[unsafe(no_mangle)]
pub extern "C" fn weft_engine_create_reachable() -> *mut Engine {
    handle(Engine::start(Some(own_address::own_address())))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_destroy(engine: *mut Engine) {
    if !engine.is_null() {
        // SAFETY: made by `Box::into_raw` in `create`, and destroyed once.
        drop(unsafe { Box::from_raw(engine) });
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_get_metadata(engine: *mut Engine, metadata: *mut *mut c_char) -> c_int {
    let engine = with!(engine, -1);
    if metadata.is_null() {
        return fail_with("the pointer for the metadata is null", -1);
    }
    let mut address = engine.endpoint.address();
    if address.ip().is_unspecified() {
        address.set_ip(own_address::own_address());
    }
    let text = format!("{address}?0\0");
    // SAFETY: `metadata` is not null and points to space for a pointer, as the header requires.
    unsafe { metadata.write(copied(text.as_bytes())) };
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_connect(
    engine: *mut Engine,
    ip: *const c_char,
    _remote_gpu: *const c_char,
    port: c_int,
    _same_process: bool,
) -> *mut Conn {
    let engine = with!(engine, std::ptr::null_mut());
    // SAFETY: a C string if it is not null, as the header requires.
    let Some(ip) = (unsafe { text(ip) }) else { return fail_with("the address is null", std::ptr::null_mut()) };
    handle(engine.connect(&ip, port))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_accept(
    engine: *mut Engine,
    ip: *mut c_char,
    ip_size: usize,
    remote_gpu: *mut c_int,
) -> *mut Conn {
    let engine = with!(engine, std::ptr::null_mut());
    match engine.accept(Instant::now() + ACCEPT_MAX) {
        Ok(Some(conn)) => {
            let text = format!("{}\0", conn.link.address.ip());
            if !ip.is_null() && ip_size >= text.len() {
                // SAFETY: the caller's buffer is at least as long as what is copied.
                unsafe { std::ptr::copy_nonoverlapping(text.as_ptr().cast(), ip, text.len()) };
            }
            if !remote_gpu.is_null() {
                // SAFETY: not null, and space for an int as the header requires.
                unsafe { remote_gpu.write(0) };
            }
            Box::into_raw(Box::new(conn))
        }
        Ok(None) => fail_with("timed out waiting for a peer to connect", std::ptr::null_mut()),
        Err(failure) => fail_with(failure, std::ptr::null_mut()),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_start_listener(conn: *mut Conn) -> c_int {
    let _ = with!(conn, -1);
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_stop_accept(engine: *mut Engine) -> c_int {
    with!(engine, -1).stop_accepting();
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_conn_destroy(conn: *mut Conn) {
    if !conn.is_null() {
        // SAFETY: made by `Box::into_raw` in `connect` or `accept`, and destroyed once.
        drop(unsafe { Box::from_raw(conn) });
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_conn_is_local(conn: *mut Conn) -> bool {
    with!(conn, false).link.transport() == "ipc"
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_get_sock_fd(conn: *mut Conn) -> c_int {
    let _ = with!(conn, -1);
    fail_with("a connection has several sockets; poll with uccl_engine_xfer_status", -1)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_get_ipc_info(
    engine: *mut Engine,
    address: usize,
    ipc_info: *mut c_char,
    has_ipc: *mut bool,
) -> c_int {
    let engine = with!(engine, -1);
    if ipc_info.is_null() || has_ipc.is_null() {
        return fail_with("a pointer for the IPC info is null", -1);
    }
    // SAFETY: neither is null, and each has space for what is written, as the header requires.
    unsafe {
        has_ipc.write(false);
        std::ptr::write_bytes(ipc_info, 0, IPC_INFO_BYTES);
    }
    // SAFETY: the span is only looked up in a table by its address; its byte is never accessed.
    if engine.endpoint.memory().containing(unsafe { Span::from_raw(address as *mut u8, 1) }).is_none() {
        return fail_with(format!("the memory at {address:#x} is not registered; register it first"), -1);
    }
    0
}

#[unsafe(no_mangle)]
pub extern "C" fn uccl_engine_update_ipc_info(
    _ipc_info: *mut c_char,
    _address: usize,
    _base: usize,
    _size: usize,
) -> c_int {
    fail_with("Weft provides no IPC info to narrow; narrow the item with uccl_engine_update_fifo", -1)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_reg(engine: *mut Engine, data: usize, size: usize, mr: *mut u64) -> c_int {
    let engine = with!(engine, -1);
    if data == 0 || mr.is_null() {
        return fail_with("the memory or the pointer for its number is null", -1);
    }
    // SAFETY: the caller promises that this memory is mapped and stays so until mr_destroy.
    let span = unsafe { Span::from_raw(data as *mut u8, size) };
    // SAFETY: the pointer was checked.
    unsafe { number(engine.endpoint.register_address(span), mr) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_mr_destroy(engine: *mut Engine, mr: u64) -> c_int {
    let engine = with!(engine, -1);
    status(engine.endpoint.release(mr).map(|()| engine.shared.remove(mr)))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_prepare_fifo(
    engine: *mut Engine,
    mr: u64,
    data: *const c_void,
    size: usize,
    item: *mut c_char,
) -> c_int {
    let engine = with!(engine, -1);
    if item.is_null() {
        return fail_with("the pointer for the item is null", -1);
    }
    status(engine.advertise(mr, data as u64, size as u64).map(|made| {
        // SAFETY: the caller's buffer has 64 bytes, as the header requires.
        unsafe { item.cast::<[u8; ITEM_BYTES]>().write(made.encode()) }
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_share(engine: *mut Engine, mr: u64) -> c_int {
    let engine = with!(engine, -1);
    status(engine.endpoint.memory().span(mr).and_then(|span| {
        let size = span.len() as u64;
        engine.advertise(mr, span.base() as u64, size).map(|item| engine.shared.add(mr, size, item))
    }))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_request_items(
    conn: *mut Conn,
    ranges: *const [u64; 2],
    count: usize,
    items: *mut c_char,
) -> c_int {
    let conn = with!(conn, -1);
    if ranges.is_null() || items.is_null() {
        return fail_with("the ranges or the output array for their items is null", -1);
    }
    // SAFETY: neither is null, and each has `count` entries, as the header requires.
    let (ranges, items) = unsafe {
        (std::slice::from_raw_parts(ranges, count), std::slice::from_raw_parts_mut(items.cast(), count * ITEM_BYTES))
    };
    status(shared_memory::request_items(&conn.link, ranges, items))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_update_fifo(item: *mut c_char, address: u64, size: u32) -> c_int {
    if item.is_null() {
        return fail_with("the item is null", -1);
    }
    // SAFETY: an item has 64 bytes, of which the first twelve hold these two fields.
    unsafe {
        std::ptr::copy_nonoverlapping(address.to_le_bytes().as_ptr().cast(), item, 8);
        std::ptr::copy_nonoverlapping(size.to_le_bytes().as_ptr().cast(), item.add(8), 4);
    }
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_read(
    conn: *mut Conn,
    mr: u64,
    data: *mut c_void,
    size: usize,
    item: *const c_char,
    transfer: *mut u64,
) -> c_int {
    // SAFETY: as for a vector of one.
    unsafe { begin(conn, Direction::Read, &[mr], &[data.cast_const()], &[size], item, transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_write(
    conn: *mut Conn,
    mr: u64,
    data: *const c_void,
    size: usize,
    item: *const c_char,
    transfer: *mut u64,
) -> c_int {
    // SAFETY: as for a vector of one.
    unsafe { begin(conn, Direction::Write, &[mr], &[data], &[size], item, transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_read_vector(
    conn: *mut Conn,
    mrs: *const u64,
    data: *const *mut c_void,
    sizes: *const usize,
    items: *const c_char,
    count: c_int,
    transfer: *mut u64,
) -> c_int {
    // SAFETY: the caller's arrays have `count` entries, as the header requires.
    unsafe { begin_many(conn, Direction::Read, mrs, data.cast(), sizes, items, count, transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_write_vector(
    conn: *mut Conn,
    mrs: *const u64,
    data: *const *const c_void,
    sizes: *const usize,
    items: *const c_char,
    count: c_int,
    transfer: *mut u64,
) -> c_int {
    // SAFETY: the caller's arrays have `count` entries, as the header requires.
    unsafe { begin_many(conn, Direction::Write, mrs, data, sizes, items, count, transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_send(
    conn: *mut Conn,
    mr: u64,
    data: *const c_void,
    size: usize,
    transfer: *mut u64,
) -> c_int {
    let conn = with!(conn, -1);
    if transfer.is_null() {
        return fail_with("the pointer for the transfer's number is null", -1);
    }
    // SAFETY: the pointer was checked.
    unsafe { number(conn.send(&[(mr, data as u64, size)]), transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_send_vector(
    conn: *mut Conn,
    mrs: *const u64,
    data: *const *const c_void,
    sizes: *const usize,
    count: c_int,
    transfer: *mut u64,
) -> c_int {
    let conn = with!(conn, -1);
    // SAFETY: the caller's arrays have `count` entries, as the header requires.
    let Some((mrs, data, sizes)) = (unsafe { vector(mrs, data, sizes, count) }) else { return -1 };
    if transfer.is_null() {
        return fail_with("the pointer for the transfer's number is null", -1);
    }
    let parts: Vec<(u64, u64, usize)> =
        mrs.iter().zip(data).zip(sizes).map(|((mr, data), size)| (*mr, *data as u64, *size)).collect();
    // SAFETY: the pointer was checked.
    unsafe { number(conn.send(&parts), transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_recv(conn: *mut Conn, mr: u64, data: *mut c_void, max_size: usize) -> c_int {
    status(with!(conn, -1).receive(mr, data as u64, max_size).map(drop))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_post_recv(
    conn: *mut Conn,
    mr: u64,
    data: *mut c_void,
    max_size: usize,
    transfer: *mut u64,
) -> c_int {
    let conn = with!(conn, -1);
    if transfer.is_null() {
        return fail_with("the pointer for the transfer's number is null", -1);
    }
    // SAFETY: the pointer was checked.
    unsafe { number(conn.begin_receiving(mr, data as u64, max_size), transfer) }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_xfer_status(conn: *mut Conn, transfer: u64) -> bool {
    with!(conn, true).state(transfer, Duration::ZERO) != 0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_xfer_state(conn: *mut Conn, transfer: u64, wait_ms: u64) -> c_int {
    with!(conn, -1).state(transfer, Duration::from_millis(wait_ms))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_xfer_release(conn: *mut Conn, transfer: u64) {
    // SAFETY: as `with!`.
    if let Some(conn) = unsafe { conn.as_ref() } {
        conn.release(transfer);
    }
}

/// Converts a result for C: zero, or -1 after recording the failure.
fn status(result: Result<(), impl ToString>) -> c_int {
    result.map_or_else(|failure| fail_with(failure, -1), |()| 0)
}

/// Converts a new object for C: its handle, or null after recording the failure.
fn handle<T>(made: Result<T, impl ToString>) -> *mut T {
    made.map_or_else(|failure| fail_with(failure, std::ptr::null_mut()), |made| Box::into_raw(Box::new(made)))
}

/// The text of a C string; `None` for a null pointer.
unsafe fn text<'a>(string: *const c_char) -> Option<Cow<'a, str>> {
    // SAFETY: not null, and a C string as the caller promises.
    (!string.is_null()).then(|| unsafe { CStr::from_ptr(string) }.to_string_lossy())
}

/// As [`status`], for a result whose number goes to `space`.
///
/// # Safety
/// `space` has space for a number.
unsafe fn number(result: Result<u64, Failure>, space: *mut u64) -> c_int {
    // SAFETY: this function's contract.
    status(result.map(|number| unsafe { space.write(number) }))
}

/// # Safety
/// As [`begin`], with arrays of `count` entries.
#[expect(clippy::too_many_arguments, reason = "the header's own")]
unsafe fn begin_many(
    conn: *mut Conn,
    direction: Direction,
    mrs: *const u64,
    data: *const *const c_void,
    sizes: *const usize,
    items: *const c_char,
    count: c_int,
    transfer: *mut u64,
) -> c_int {
    // SAFETY: this function's contract.
    unsafe {
        let Some((mrs, data, sizes)) = vector(mrs, data, sizes, count) else { return -1 };
        begin(conn, direction, mrs, data, sizes, items, transfer)
    }
}

/// The arrays of a vector; `None` after a failure was recorded.
///
/// # Safety
/// Each array has `count` entries, or is null.
unsafe fn vector<'a>(
    mrs: *const u64,
    data: *const *const c_void,
    sizes: *const usize,
    count: c_int,
) -> Option<(&'a [u64], &'a [*const c_void], &'a [usize])> {
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return fail_with("a vector needs at least one part", None);
    };
    if mrs.is_null() || data.is_null() || sizes.is_null() {
        return fail_with("an array of the vector is null", None);
    }
    // SAFETY: none is null, and each has `count` entries by this function's contract.
    unsafe {
        let slices = (std::slice::from_raw_parts(mrs, count), std::slice::from_raw_parts(data, count));
        Some((slices.0, slices.1, std::slice::from_raw_parts(sizes, count)))
    }
}

/// # Safety
/// The handle is valid, the memory is registered and stays so, `items` has 64 bytes for each part, and `transfer` has
/// space for a number. Null is refused.
unsafe fn begin(
    conn: *mut Conn,
    direction: Direction,
    mrs: &[u64],
    data: &[*const c_void],
    sizes: &[usize],
    items: *const c_char,
    transfer: *mut u64,
) -> c_int {
    let conn = with!(conn, -1);
    if items.is_null() || transfer.is_null() {
        return fail_with("the items or the pointer for the transfer's number is null", -1);
    }
    // SAFETY: 64 bytes for each part, by this function's contract.
    let items = unsafe { std::slice::from_raw_parts(items.cast::<u8>(), mrs.len() * ITEM_BYTES) };
    let parts: Result<Vec<Part>, Failure> = mrs
        .iter()
        .zip(data)
        .zip(sizes)
        .zip(items.as_chunks::<ITEM_BYTES>().0)
        .map(|(((mr, data), size), item)| {
            let item = Item::decode(item).map_err(|cause| Failure::argument(cause.to_string()))?;
            conn.part(*mr, *data as u64, *size, &item)
        })
        .collect();
    // SAFETY: the pointer was checked.
    unsafe { number(parts.and_then(|parts| conn.begin(direction, &parts)), transfer) }
}

/// A copy that C can free; null if there is no memory.
fn copied(bytes: &[u8]) -> *mut c_char {
    // SAFETY: malloc returns space for the requested bytes, or null. The size is at least one, so null always means
    // failure.
    unsafe {
        let space = libc::malloc(bytes.len().max(1)).cast::<u8>();
        if !space.is_null() {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), space, bytes.len());
        }
        space.cast()
    }
}
