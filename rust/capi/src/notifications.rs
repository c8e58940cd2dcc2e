//! Notifications for C, of any size or of the fixed size that uccl_engine has.

use std::ffi::{c_char, c_int, c_void};

use crate::handles::{Conn, Engine, fail_with};
use crate::{copied, status};

/// The size of a name and of a message in weft.h.
const MESSAGE_BYTES: usize = 256;

/// A notification of fixed size, as weft.h lays it out.
#[repr(C)]
pub struct Message {
    name: [u8; MESSAGE_BYTES],
    content: [u8; MESSAGE_BYTES],
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_send_notif_v(
    conn: *mut Conn,
    name: *const c_char,
    name_size: usize,
    message: *const c_void,
    message_size: usize,
) -> c_int {
    let conn = with!(conn, -1);
    // SAFETY: the caller's buffers have these sizes; null counts as an empty one.
    let (name, message) = unsafe { (bytes(name.cast(), name_size), bytes(message.cast(), message_size)) };
    status(conn.notify(name, message))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn weft_post_notif(
    conn: *mut Conn,
    name: *const c_char,
    name_size: usize,
    message: *const c_void,
    message_size: usize,
    transfer: *mut u64,
) -> c_int {
    let conn = with!(conn, -1);
    // SAFETY: the caller's buffers have these sizes; null counts as an empty one.
    let (name, message) = unsafe { (bytes(name.cast(), name_size), bytes(message.cast(), message_size)) };
    // SAFETY: null, or space for a number, as the header requires.
    match unsafe { transfer.as_mut() } {
        Some(transfer) => status(conn.begin_notifying(name, message).map(|number| *transfer = number)),
        None => status(conn.post_notification(name, message)),
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_get_notif_v(
    engine: *mut Engine,
    name: *mut *mut c_char,
    name_size: *mut usize,
    message: *mut *mut c_char,
    message_size: *mut usize,
) -> c_int {
    let engine = with!(engine, -1);
    if name.is_null() || name_size.is_null() || message.is_null() || message_size.is_null() {
        return fail_with("a pointer for the notification is null", -1);
    }
    let Some(notice) = engine.next_notice() else { return 0 };
    // SAFETY: none is null, and each has space for what is written, as the header requires.
    unsafe {
        name.write(copied(&notice.name));
        name_size.write(notice.name.len());
        message.write(copied(&notice.bytes));
        message_size.write(notice.bytes.len());
    }
    1
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_send_notif(conn: *mut Conn, message: *const Message) -> c_int {
    let conn = with!(conn, -1);
    // SAFETY: null, or a message as the header lays it out.
    let Some(message) = (unsafe { message.as_ref() }) else {
        return fail_with("the notification is null", -1);
    };
    status(conn.notify(unpadded(&message.name), unpadded(&message.content)))
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn uccl_engine_get_notifs(engine: *mut Engine, messages: *mut Message, count: c_int) -> c_int {
    let engine = with!(engine, -1);
    let space = usize::try_from(count).unwrap_or(0);
    if messages.is_null() || space == 0 {
        return fail_with("the array for the notifications is null or has no entries", -1);
    }
    for index in 0..space {
        let fits = |notice: &weft_engine::Notice| notice.name.len().max(notice.bytes.len()) <= MESSAGE_BYTES;
        let notice = match engine.next_notice_if(fits) {
            Ok(Some(notice)) => notice,
            Err(reason) if index == 0 => return fail_with(reason, -1),
            Ok(None) | Err(_) => return c_int::try_from(index).unwrap_or(c_int::MAX),
        };
        let mut message = Message { name: [0; MESSAGE_BYTES], content: [0; MESSAGE_BYTES] };
        message.name[..notice.name.len()].copy_from_slice(&notice.name);
        message.content[..notice.bytes.len()].copy_from_slice(&notice.bytes);
        // SAFETY: the caller's array has `count` messages, as the header requires, and `index` is below that.
        unsafe { messages.add(index).write(message) };
    }
    count
}

/// A field without its trailing zeros.
fn unpadded(part: &[u8]) -> &[u8] {
    let end = part.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    &part[..end]
}

/// # Safety
/// `base` has `length` bytes that are not written meanwhile, or is null.
unsafe fn bytes<'a>(base: *const u8, length: usize) -> &'a [u8] {
    if base.is_null() || length == 0 {
        return &[];
    }
    // SAFETY: this function's contract.
    unsafe { std::slice::from_raw_parts(base, length) }
}
