//! Each of several nodes writes to its own page, and reads that of the next node. No program sets an owner.
//!
//!     cargo run --example first_touch -- NODE_ID TOTAL_NODES http://127.0.0.1:8080
//!
//! The nodes must be in the coordinator's cluster, for example by POST /cluster.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use pager::{PAGE_SIZE, PageOwner, start_pager};

const SIZE: usize = 4 << 20;

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [node_id, total_nodes, url] = &arguments[..] else { bail!("usage: first_touch NODE_ID TOTAL_NODES URL") };
    let (node_id, total_nodes): (u32, u32) = (node_id.parse()?, total_nodes.parse()?);
    let (rights, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: the kernel chooses the address.
    let base = unsafe { libc::mmap(std::ptr::null_mut(), SIZE, rights, flags, -1, 0) };
    ensure!(base != libc::MAP_FAILED, "mmap failed");
    // SAFETY: the new mapping has this size, and is never unmapped.
    let memory = unsafe { std::slice::from_raw_parts_mut(base.cast::<u8>(), SIZE) };

    let pager_handle = start_pager(memory.as_mut_ptr(), SIZE, node_id, total_nodes, url)?;
    let pager = pager_handle.control();
    // A node's second page tells the others that its first one is written.
    let [own, next] = [node_id, (node_id + 1) % total_nodes].map(|node| 2 * u64::from(node));
    memory[own as usize * PAGE_SIZE] = 100 + node_id as u8;
    ensure!(pager.directory().claim_page(own + 1), "this node has run before");

    let began = Instant::now();
    while pager.directory().get_owner(next + 1) == PageOwner::Unknown {
        ensure!(began.elapsed() < Duration::from_secs(60), "the next node has not started");
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("node {node_id} read {}", memory[next as usize * PAGE_SIZE]);

    pager.stop();
    pager_handle.join()??;
    Ok(())
}
