//! How this process connects: its identity, deadlines, and the lifetime of a link.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pyo3::prelude::*;
use weft_engine::{Endpoint as Engine, Link, default_deadline};
use weft_sys::socket::Options;
use weft_transport::{Compression, ConnectOptions, Identity};

use crate::errors;
use crate::number::Timeout;

/// How long windows and caches spin for an answer before they sleep.
pub const SPIN_US: u64 = 50;
/// The highest limit for the threads of transfers.
const THREADS_MAX: usize = 1024;

/// A link that is closed when neither its peer object nor a transfer over it exists any more.
pub struct LinkHandle {
    pub engine: Arc<Engine>,
    pub link: Arc<Link>,
}

impl Drop for LinkHandle {
    fn drop(&mut self) {
        if !self.link.is_closed() {
            self.engine.disconnect(&self.link);
        }
    }
}

pub fn deadline(timeout_ms: Option<Timeout>, bytes: usize) -> Instant {
    timeout_ms.map_or_else(|| default_deadline(bytes as u64), Timeout::end)
}

pub fn identity(cluster_id: &[u8], secret: &[u8], name: String, incarnation: u64) -> PyResult<Identity> {
    let cluster_id: [u8; 16] = cluster_id.try_into().map_err(|_| errors::argument("cluster_id must be 16 bytes"))?;
    if secret.is_empty() {
        return Err(errors::argument("secret must not be empty; set WEFT_SECRET (see `weft join`)"));
    }
    if name.is_empty() || name.len() > weft_wire::NAME_BYTES_MAX {
        return Err(errors::argument("name must have 1 to 256 bytes"));
    }
    weft_sys::guarded_copy::enable();
    let compression = Compression::parse(&std::env::var(Compression::VARIABLE).unwrap_or_default())
        .map_err(|what| errors::raise("misconfigured", &what, &[("variable", Compression::VARIABLE.to_owned())]))?;
    let threads_max = threads_max()?;
    Ok(Identity::new(cluster_id, secret, name, incarnation)
        .with_tls(crate::tls::current())
        .with_process_settings()
        .with_checksums(!std::env::var(Identity::CHECKSUMS_VARIABLE).is_ok_and(|text| text == "off"))
        .with_compression(compression)
        .with_threads_max(threads_max))
}

fn threads_max() -> PyResult<Option<NonZeroUsize>> {
    let (variable, most) = (Identity::THREADS_VARIABLE, THREADS_MAX);
    let Some(text) = std::env::var(variable).ok().filter(|text| !text.is_empty()) else { return Ok(None) };
    let count = text.trim().parse().ok().filter(|count: &NonZeroUsize| count.get() <= most);
    count.map(Some).ok_or_else(|| {
        let message = format!("{variable} must be a number from 1 to {most}, not {text:?}; unset it for the default");
        errors::raise("misconfigured", &message, &[("variable", variable.to_owned())])
    })
}

pub fn connect_options(congestion: Option<String>, spin_us: u64, timeout: Duration) -> ConnectOptions {
    ConnectOptions {
        socket: Options { congestion, ..Options::default() },
        spin: Duration::from_micros(spin_us),
        timeout,
    }
}
