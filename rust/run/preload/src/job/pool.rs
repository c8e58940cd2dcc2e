//! Asks how much the job's pool had free, for a job that has started before `weft run` knew that.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use weft_run_protocol::{Connection, Order, Report};
use weft_sys::clock;

use crate::job::state::Job;
use crate::runtime::threads;

/// `weft run` waits for a failover of its coordinators for less than this.
const TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(20);
const UNKNOWN: u64 = u64::MAX;

static FREE_BYTES: AtomicU64 = AtomicU64::new(UNKNOWN);

/// The memory that `outside_bytes` lacks. The first call waits for the coordinator's answer, without which it is 0.
pub fn uncounted_bytes(job: &Job) -> u64 {
    if !job.is_pool_uncounted {
        return 0;
    }
    if FREE_BYTES.load(Ordering::Relaxed) == UNKNOWN {
        // The process may lack a descriptor only for now.
        let Ok(free_bytes) = threads::as_ours(|| await_answer(job)) else { return 0 };
        FREE_BYTES.store(free_bytes, Ordering::Relaxed);
    }
    FREE_BYTES.load(Ordering::Relaxed)
}

fn await_answer(job: &Job) -> io::Result<u64> {
    let began = clock::now();
    while clock::since(began) < TIMEOUT {
        if let Some(free_bytes) = ask(job)? {
            return Ok(free_bytes);
        }
        let _ = rustix::thread::nanosleep(&PAUSE.try_into().expect("milliseconds"));
    }
    Ok(0)
}

fn ask(job: &Job) -> io::Result<Option<u64>> {
    let connection = Connection::connect(&job.socket, job.socket_path.as_deref())?;
    connection.send(Report::NeedsPool { token: job.token }, &[])?;
    match connection.receive()?.0 {
        Order::Pool { free_bytes, proof } if proof == job.proof => Ok(free_bytes),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
