//! The calls about an engine's network plugin and its GPU.

use std::ffi::{c_char, c_int};

use crate::handles::{Conn, Engine, fail_with};
use crate::{copied, text};

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_engine_plugin(engine: *mut Engine) -> *mut c_char {
    match with!(engine, std::ptr::null_mut()).endpoint.net_plugin() {
        Ok(description) => copied(format!("{description}\0").as_bytes()),
        Err(reason) => fail_with(reason, std::ptr::null_mut()),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_engine_set_gpu(engine: *mut Engine, gpu: c_int) -> c_int {
    let engine = with!(engine, -1);
    let Ok(number) = u16::try_from(gpu) else { return fail_with(format!("{gpu} is not the number of a GPU"), -1) };
    engine.endpoint.announce_gpu(number);
    0
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_conn_gpu(conn: *mut Conn) -> c_int {
    with!(conn, -1).link.peer_gpu().map_or(-1, c_int::from)
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_conn_moved_bytes(conn: *mut Conn, transport: *const c_char) -> u64 {
    // SAFETY: a C string if it is not null, as the header requires.
    let transport = unsafe { text(transport) }.unwrap_or_default();
    with!(conn, 0).link.moved.list().into_iter().find(|(name, _)| *name == transport).map_or(0, |(_, bytes)| bytes)
}
