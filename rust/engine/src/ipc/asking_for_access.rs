//! How a process asks a local peer (a process on this host) for access to its memory, and waits for the answer.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use weft_cuda::SharedMemory;
use weft_sys::clock;
use weft_sys::local_peer::{Connection, CounterPage, Credentials, RECORD_BYTES_MAX, SLOTS};
use weft_sys::readiness::{self, Interest};
use weft_wire::{Code, Refusal};

use crate::ipc::{GRANTED, GRANTED_BYTES, GRANTED_SMALL, HELLO_BYTES, MAGIC};

/// The longest sleep before the deadline is checked again.
const SLEEP_SLICE: Duration = Duration::from_millis(50);

/// An owner's hello, and the credentials that the kernel reports.
pub struct OwnerHello {
    /// The connection for requests.
    pub connection: Connection,
    /// Its gates.
    pub counter_page: CounterPage,
    /// The word on its counter page.
    pub word: u64,
    /// The word's address in its memory.
    pub word_at: u64,
    /// Its process and user.
    pub who: Credentials,
}

/// Connects to the owner that listens at `socket`, and receives its hello.
///
/// # Errors
/// There is no listener, its incarnation is not `incarnation`, or it sends no valid hello by the deadline.
pub fn connect_owner(socket: &str, incarnation: u64, deadline: Instant) -> io::Result<OwnerHello> {
    let connection = Connection::connect(socket)?;
    let who = connection.credentials()?;
    let mut hello = [0u8; RECORD_BYTES_MAX];
    let (length, descriptor) = receive_record(&connection, &mut hello, deadline)?;
    let number = |at: usize| u64::from_le_bytes(hello[at..at + 8].try_into().expect("eight bytes"));
    let Some(descriptor) = descriptor else { return Err(io::ErrorKind::InvalidData.into()) };
    if length != HELLO_BYTES || hello[..4] != MAGIC || number(4) != incarnation {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let counter_page = CounterPage::take(descriptor)?;
    let (word, word_at) = (number(12), number(20));
    if counter_page.word().load(Ordering::SeqCst) != word {
        return Err(io::ErrorKind::InvalidData.into());
    }
    Ok(OwnerHello { connection, counter_page, word, word_at, who })
}

/// Waits for the next record of a connection, and the descriptor sent with it.
///
/// # Errors
/// The connection's; `TimedOut` at the deadline.
pub fn receive_record(
    connection: &Connection,
    record: &mut [u8],
    deadline: Instant,
) -> io::Result<(usize, Option<OwnedFd>)> {
    loop {
        match connection.receive(record) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let left = deadline.saturating_duration_since(clock::now());
                if left.is_zero() {
                    return Err(io::ErrorKind::TimedOut.into());
                }
                readiness::wait_for(connection.as_fd(), Interest::READ, left.min(SLEEP_SLICE))?;
            }
            received => return received,
        }
    }
}

/// A grant, as the owner sent it.
#[derive(Clone, Copy, Debug)]
pub struct Granted {
    /// The slot on the counter page.
    pub slot: usize,
    /// The value of its gate while the right holds.
    pub gate: u32,
    /// The buffer's address in its owner.
    pub base: u64,
    /// Its size.
    pub length: u64,
    /// Whether it may be written.
    pub writable: bool,
    /// When the right expires.
    pub expires_at_ms: u64,
    /// Its offset in the descriptor.
    pub offset: u64,
    /// Whether it is the start of a small extent.
    pub is_small: bool,
    /// How to open it, if it is a GPU's.
    pub gpu: Option<SharedMemory>,
}

/// Decodes the answer to an attach request; `None` if the bytes are invalid.
pub fn granted(record: &[u8]) -> Option<Result<Granted, Refusal>> {
    let (fixed, tail) = record.split_at_checked(GRANTED_BYTES).unwrap_or((record, &[]));
    let gpu = <&[u8; SharedMemory::BYTES]>::try_from(tail).ok().map(SharedMemory::decode);
    let is_granted = matches!(record.first(), Some(&(GRANTED | GRANTED_SMALL)));
    if is_granted && fixed.len() == GRANTED_BYTES && (tail.is_empty() || gpu.is_some()) {
        let short = |at: usize| u32::from_le_bytes(record[at..at + 4].try_into().expect("four bytes"));
        let number = |at: usize| u64::from_le_bytes(record[at..at + 8].try_into().expect("eight bytes"));
        let slot = usize::try_from(short(1)).ok().filter(|slot| *slot < SLOTS)?;
        return Some(Ok(Granted {
            slot,
            gate: short(5),
            base: number(9),
            length: number(17),
            writable: record[25] == 1,
            expires_at_ms: number(26),
            offset: number(34),
            is_small: record[0] == GRANTED_SMALL,
            gpu,
        }));
    }
    let (head, detail) = record.split_first_chunk::<3>()?;
    let code = Code::from_number(u16::from_le_bytes([head[1], head[2]]).into());
    Some(Err(Refusal::new(code, String::from_utf8_lossy(detail))))
}
