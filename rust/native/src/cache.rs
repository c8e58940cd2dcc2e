//! `CacheClient` for Python.

use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyString};
use weft_sys::memory::Span;
use weft_transport::{CacheLender, Claim, EarlierWeights, KeyedSpan, ListAge};
use weft_wire::KEY_BYTES_MAX;

use crate::buffer::Held;
use crate::connection::{SPIN_US, connect_options, identity};
use crate::errors;
use crate::host_names::resolve;

/// How long connecting may take in the background.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

type Objects<'py> = Vec<Bound<'py, PyAny>>;

/// The client of one cache. No call raises for a lender.
#[pyclass(frozen, module = "weft._native")]
pub struct CacheClient(weft_transport::CacheClient);

#[pymethods]
impl CacheClient {
    #[new]
    #[pyo3(signature = (*, cluster_id, secret, name, incarnation, congestion, timeout_ms))]
    fn new(
        cluster_id: &[u8],
        secret: &[u8],
        name: String,
        incarnation: u64,
        congestion: Option<String>,
        timeout_ms: u64,
    ) -> PyResult<Self> {
        let identity = identity(cluster_id, secret, name, incarnation)?;
        let timeout = Duration::from_millis(timeout_ms);
        let options = connect_options(congestion, SPIN_US, CONNECT_TIMEOUT.max(timeout));
        Ok(Self(weft_transport::CacheClient::new(identity, options, timeout)))
    }

    /// `lenders` are node, host, port, weight and share. `earlier` has the lists of lenders before `epoch`, newest first.
    /// `ages_ms` are the times since the epoch began, and since the coordinator was asked.
    #[pyo3(signature = (cache, lenders, epoch = 0, earlier = Vec::new(), ages_ms = (0, 0)))]
    fn set_lenders(
        &self,
        py: Python<'_>,
        cache: u64,
        lenders: Vec<(String, String, u16, u64, u64)>,
        epoch: u64,
        earlier: Vec<EarlierWeights>,
        ages_ms: (u64, u64),
    ) {
        let (epoch_age_ms, confirmation_age_ms) = ages_ms;
        let age = ListAge {
            epoch: Duration::from_millis(epoch_age_ms),
            confirmation: Duration::from_millis(confirmation_age_ms),
        };
        let lender = |(node, host, port, weight, share_bytes): (String, String, u16, u64, u64)| {
            let address = resolve(&node, &host, port).ok();
            CacheLender { address, node, weight, share_bytes }
        };
        py.detach(|| self.0.set_lenders(cache, lenders.into_iter().map(lender).collect(), epoch, &earlier, age));
    }

    /// Returns the node, the error's code and its message for each lender that cannot be used.
    fn connect(&self, py: Python<'_>) -> Vec<(String, &'static str, String)> {
        py.detach(|| self.0.connect())
    }

    /// Whether a lender knows that the cache was cleared, or has other lenders by now.
    fn is_outdated(&self) -> bool {
        self.0.is_outdated()
    }

    /// Has the lenders refuse the cache's id. Returns whether all of them do.
    fn retire(&self, py: Python<'_>) -> bool {
        py.detach(|| self.0.retire())
    }

    #[pyo3(signature = (keys, is_strict = false))]
    fn sizes(&self, py: Python<'_>, keys: Objects<'_>, is_strict: bool) -> PyResult<Vec<Option<u64>>> {
        let blocks = keyed(&keys, None)?;
        Ok(py.detach(|| self.0.sizes(&blocks, is_strict)))
    }

    fn sizes_to_read(&self, py: Python<'_>, keys: Objects<'_>) -> PyResult<Vec<Option<u64>>> {
        let blocks = keyed(&keys, None)?;
        Ok(py.detach(|| self.0.sizes_to_read(&blocks)))
    }

    fn touch(&self, py: Python<'_>, keys: Objects<'_>) -> PyResult<()> {
        let blocks = keyed(&keys, None)?;
        py.detach(|| self.0.touch(&blocks));
        Ok(())
    }

    fn remove(&self, py: Python<'_>, keys: Objects<'_>) -> PyResult<Vec<bool>> {
        let blocks = keyed(&keys, None)?;
        Ok(py.detach(|| self.0.remove(&blocks)).iter().map(Option::is_some).collect())
    }

    #[pyo3(signature = (keys, buffers, is_strict = false))]
    fn get(&self, py: Python<'_>, keys: Objects<'_>, buffers: Objects<'_>, is_strict: bool) -> PyResult<Vec<bool>> {
        let held = buffers.iter().map(Held::writable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        Ok(py.detach(|| self.0.get(&blocks, is_strict)))
    }

    fn put(&self, py: Python<'_>, keys: Objects<'_>, buffers: Objects<'_>, lasts_ms: u64) -> PyResult<Vec<bool>> {
        let held = buffers.iter().map(Held::readable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        Ok(py.detach(|| self.0.put(&blocks, lasts_ms)))
    }

    fn replace(&self, py: Python<'_>, keys: Objects<'_>, buffers: Objects<'_>, lasts_ms: u64) -> PyResult<Vec<bool>> {
        let held = buffers.iter().map(Held::readable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        Ok(py.detach(|| self.0.replace(&blocks, lasts_ms)))
    }

    fn get_fetched(
        &self,
        py: Python<'_>,
        keys: Objects<'_>,
        buffers: Objects<'_>,
        is_data: bool,
    ) -> PyResult<Vec<bool>> {
        let held = buffers.iter().map(Held::writable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        Ok(py.detach(|| self.0.get_fetched(&blocks, is_data)))
    }

    /// For each key: None if the caller is to fetch its block, -1 if another client does, or else the block's size. The
    /// buffers give the sizes to come.
    fn claim(
        &self,
        py: Python<'_>,
        keys: Objects<'_>,
        buffers: Objects<'_>,
        lease_ms: u64,
        is_data: bool,
    ) -> PyResult<Vec<Option<i64>>> {
        let held = buffers.iter().map(Held::readable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        let number = |claim| match claim {
            Claim::Granted => None,
            Claim::Taken => Some(-1),
            Claim::Stored(size) => size.try_into().ok(),
        };
        Ok(py.detach(|| self.0.claim(&blocks, lease_ms, is_data, false)).into_iter().map(number).collect())
    }

    fn renew_claims(&self, py: Python<'_>, keys: Objects<'_>, lease_ms: u64) -> PyResult<()> {
        let blocks = keyed(&keys, None)?;
        py.detach(|| self.0.claim(&blocks, lease_ms, false, true));
        Ok(())
    }

    fn put_fetched(
        &self,
        py: Python<'_>,
        keys: Objects<'_>,
        buffers: Objects<'_>,
        lasts_ms: u64,
        is_data: bool,
    ) -> PyResult<()> {
        let held = buffers.iter().map(Held::readable).collect::<PyResult<Vec<_>>>()?;
        let blocks = keyed(&keys, Some(&held))?;
        py.detach(|| self.0.put_fetched(&blocks, lasts_ms, is_data));
        Ok(())
    }

    /// Each lender with its counts, or with the reason why it did not answer.
    fn counts(&self, py: Python<'_>) -> Vec<(String, Vec<u64>, Option<String>)> {
        let counts = py.detach(|| self.0.counts()).into_iter();
        counts.map(|(node, counts)| (node, counts.clone().unwrap_or_default(), counts.err())).collect()
    }
}

/// The XXH3 checksum of a buffer.
#[pyfunction]
pub fn block_checksum(py: Python<'_>, buffer: &Bound<'_, PyAny>) -> PyResult<u64> {
    let held = Held::readable(buffer)?;
    let span = held.span();
    // SAFETY: the buffer is held. If another thread changes it, only the checksum is arbitrary.
    Ok(py.detach(|| twox_hash::XxHash3_64::oneshot(unsafe { span.bytes() })))
}

fn keyed<'a>(keys: &'a [Bound<'_, PyAny>], buffers: Option<&[Held]>) -> PyResult<Vec<KeyedSpan<'a>>> {
    if let Some(count) = buffers.map(<[Held]>::len).filter(|count| *count != keys.len()) {
        return Err(errors::argument(&format!("there are {} keys and {count} buffers; give one for each", keys.len())));
    }
    let block = |(index, key): (usize, &'a Bound<'_, PyAny>)| {
        let key = match (key.cast::<PyString>(), key.cast::<PyBytes>()) {
            (Ok(text), _) => text.to_str()?.as_bytes(),
            (_, Ok(bytes)) => bytes.as_bytes(),
            _ => return Err(errors::argument(&format!("keys[{index}] must be str or bytes, not {}", key.get_type()))),
        };
        if key.len() > KEY_BYTES_MAX {
            let advice = "use a hash of it";
            return Err(errors::argument(&format!("keys[{index}] has more than {KEY_BYTES_MAX} bytes; {advice}")));
        }
        Ok(KeyedSpan { key, span: buffers.map_or(Span::of_const(&[]), |buffers| buffers[index].span()) })
    };
    keys.iter().enumerate().map(block).collect()
}
