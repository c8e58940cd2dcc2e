//! Two nodes share 4 MiB: node 1 fills them and serves until its input ends, and node 0 reads them.
//!
//!     cargo run --example two_nodes -- NODE_ID http://127.0.0.1:8080
//!
//! Both nodes must be in the coordinator's cluster, for example by POST /cluster.

use std::io::Read;

use anyhow::{Context, Result, ensure};
use pager::{PAGE_SIZE, PageOwner, start_pager};

const PAGES: usize = 1024;

fn allocate_guest_memory(size: usize) -> Result<&'static mut [u8]> {
    let (rights, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the kernel chooses the address.
    let base = unsafe { libc::mmap(std::ptr::null_mut(), size, rights, flags, -1, 0) };
    ensure!(base != libc::MAP_FAILED, "mmap failed");
    // SAFETY: the new mapping has this size, and is never unmapped.
    Ok(unsafe { std::slice::from_raw_parts_mut(base.cast(), size) })
}

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (node_id, url) = arguments.next().zip(arguments.next()).context("usage: two_nodes NODE_ID URL")?;
    let guest_mem = allocate_guest_memory(PAGES * PAGE_SIZE)?;
    let pager_handle = start_pager(guest_mem.as_mut_ptr(), guest_mem.len(), node_id.parse()?, 2, &url)?;
    let pager = pager_handle.control();

    if node_id == "1" {
        guest_mem.chunks_mut(PAGE_SIZE).enumerate().for_each(|(page, bytes)| bytes.fill(page as u8));
        println!("node 1 has {} pages", pager.directory().page_count());
        std::io::stdin().read_to_end(&mut Vec::new())?;
    } else {
        // Optional, unless WEFT_PAGER_SHARING is `off`.
        (0..PAGES as u64).for_each(|page| pager.directory().set_owner(page, PageOwner::Remote(1)));
        let right =
            guest_mem.chunks(PAGE_SIZE).enumerate().filter(|(page, bytes)| *bytes == [*page as u8; PAGE_SIZE]).count();
        let by_rdma = pager.rdma_read_bytes().context("the pager has ended")? / PAGE_SIZE as u64;
        println!("node 0 read {right} right pages, {by_rdma} by RDMA");
    }

    pager.stop();
    pager_handle.join()??;
    Ok(())
}
