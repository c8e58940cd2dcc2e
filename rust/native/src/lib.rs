//! The Python extension module. It only converts.
//!
//! Every call that can block releases the GIL first, and no thread of the engine ever takes it. `_native.pyi` is the
//! contract, and a test compares the two.

mod allocation;
mod buffer;
mod cache;
mod connection;
mod endpoint;
mod errors;
mod gpu;
mod guests;
mod host_names;
mod incoming_connections;
mod interrupt;
mod lender_transports;
mod mounting;
mod number;
mod numpy_allocator;
mod orphaned_child;
mod pager_over_own_memory;
mod peer;
mod private_pages;
mod rdma;
mod region_layout;
mod report;
mod server;
mod threshold;
mod tls;
mod transfer;
mod unpack;
mod vectored_transfers;
mod window;

use pyo3::prelude::*;

/// Makes the program end with status 1, for a failure after its own code has ended.
#[pyfunction]
fn fail_at_exit() {
    weft_sys::exit_status::fail();
}

#[pymodule(gil_used = false)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    weft_sys::exit_status::watch();
    module.add_function(wrap_pyfunction!(fail_at_exit, module)?)?;
    module.add("LIMITS", report::limits(module.py())?)?;
    module.add_function(wrap_pyfunction!(report::wire_vectors, module)?)?;
    module.add_function(wrap_pyfunction!(report::machine_report, module)?)?;
    module.add_function(wrap_pyfunction!(report::measure_memory, module)?)?;
    module.add_function(wrap_pyfunction!(report::measure_stalls, module)?)?;
    module.add_function(wrap_pyfunction!(buffer::find_memory_by, module)?)?;
    module.add_function(wrap_pyfunction!(rdma::use_rdma, module)?)?;
    module.add_function(wrap_pyfunction!(rdma::rdma_report, module)?)?;
    module.add_function(wrap_pyfunction!(rdma::rdma_address, module)?)?;
    module.add_function(wrap_pyfunction!(gpu::gpu, module)?)?;
    module.add_function(wrap_pyfunction!(gpu::gpu_count, module)?)?;
    module.add_function(wrap_pyfunction!(gpu::gpus, module)?)?;
    module.add_function(wrap_pyfunction!(gpu::gpu_fence, module)?)?;
    module.add_function(wrap_pyfunction!(gpu::set_gpu_kernel, module)?)?;
    module.add_class::<gpu::GpuBuffer>()?;
    module.add_function(wrap_pyfunction!(tls::use_tls, module)?)?;
    module.add_function(wrap_pyfunction!(tls::renew_tls, module)?)?;
    module.add_function(wrap_pyfunction!(tls::leave_tls, module)?)?;
    module.add_function(wrap_pyfunction!(tls::tls_names, module)?)?;
    module.add_function(wrap_pyfunction!(tls::make_authority, module)?)?;
    module.add_function(wrap_pyfunction!(tls::issue_certificate, module)?)?;
    module.add_class::<server::Server>()?;
    module.add_class::<cache::CacheClient>()?;
    module.add_class::<window::Window>()?;
    module.add_class::<private_pages::PrivatePages>()?;
    module.add_class::<numpy_allocator::ArrayAllocator>()?;
    module.add_class::<mounting::RegionFile>()?;
    module.add_class::<mounting::Mount>()?;
    module.add_class::<guests::Guest>()?;
    module.add_function(wrap_pyfunction!(orphaned_child::end_child, module)?)?;
    module.add_function(wrap_pyfunction!(guests::qemu_library, module)?)?;
    module.add_class::<endpoint::Endpoint>()?;
    module.add_class::<allocation::Allocation>()?;
    module.add_class::<peer::Peer>()?;
    module.add_class::<peer::Advert>()?;
    module.add_class::<transfer::Transfer>()?;
    module.add_class::<transfer::Notifier>()?;
    module.add_class::<unpack::UnpackBlock>()?;
    module.add_class::<unpack::BounceConnection>()?;
    module.add_function(wrap_pyfunction!(threshold::check_commitment, module)?)?;
    module.add_function(wrap_pyfunction!(threshold::combine_shares, module)?)?;
    module.add_class::<threshold::KeyGeneration>()?;
    module.add_class::<threshold::KeyShare>()?;
    module.add_class::<threshold::Nonces>()?;
    Ok(())
}
