//! The Python extension module. It only converts.
//!
//! Every call that can block releases the GIL first, and no thread of the engine ever takes it. maturin writes the
//! types of this module to `_native.pyi`, for mypy and editors.

mod allocation;
mod array;
mod bounce_connection;
mod buffer;
mod cache;
mod cgroups;
mod connection;
mod endpoint;
mod errors;
mod executable;
mod gpu;
mod guests;
mod host_names;
mod interrupt;
mod job_pager;
mod lender_transports;
mod mounting;
mod number;
mod numpy_allocator;
mod pager_over_own_memory;
mod peer;
mod private_pages;
mod rdma;
mod region_pages;
mod report;
mod server;
mod shared_range;
mod threshold;
mod tls;
mod transfer;
mod unpack;
mod window;
mod window_export;

use pyo3::prelude::*;

/// Makes the program end with status 1, for a failure after its own code has ended.
#[pyfunction]
fn fail_at_exit() {
    weft_sys::exit_status::fail();
}

/// Weft's native core. Only `weft.dataplane` and `weft.ledger.receipts` import it.
///
/// Every call that can wait takes `timeout_ms`. Every failure is a `weft.errors.WeftError`.
#[pymodule(gil_used = false)]
mod _native {
    use pyo3::prelude::*;

    #[pymodule_export]
    use crate::{
        allocation::Allocation,
        array::{ArrayAccess, ArrayChannel},
        bounce_connection::BounceConnection,
        buffer::find_memory_by,
        cache::{CacheClient, block_checksum},
        cgroups::{measure_cgroup, measure_mapped_files, memory_cgroups},
        endpoint::Endpoint,
        executable::{find_preload_obstacle, is_go_executable},
        fail_at_exit,
        gpu::{GpuBuffer, gpu, gpu_count, gpu_fence, load_gpu_kernel},
        guests::{Guest, find_guest_kernel_obstacle, qemu_library},
        job_pager::{prepare_page_file, serve_job},
        mounting::{Mount, RegionFile},
        numpy_allocator::ArrayAllocator,
        peer::{Advert, Peer},
        private_pages::PrivatePages,
        rdma::{rdma_address, rdma_report, use_rdma},
        region_pages::RegionPages,
        report::{limits, machine_report, measure_memory, measure_stalls, outage_age_s, wire_vectors},
        server::Server,
        shared_range::SharedRange,
        threshold::{KeyGeneration, KeyShare, Nonces, check_commitment, combine_shares},
        tls::{
            coordinator_certificate, follow_keyring, issue_certificate, leave_tls, make_authority, renew_tls,
            require_encryption, tls_names, update_keyring, use_tls,
        },
        transfer::{Notifier, Transfer},
        unpack::UnpackBlock,
        window::Window,
        window_export::WindowExport,
    };

    #[pymodule_init]
    fn init() -> PyResult<()> {
        weft_sys::exit_status::watch();
        Ok(())
    }
}
