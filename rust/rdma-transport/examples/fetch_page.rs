//! Registers with a coordinator, connects to the other nodes, and prints the first bytes of one page of one of them.
//!
//!     WEFT_COORDINATOR=http://127.0.0.1:8080 cargo run --example fetch_page -- NODE_ID REMOTE_NODE_ID GPA

use anyhow::{Context, Result, bail};
use rdma_transport::{TransportEndpoint, TransportManager};
use serde_json::{Value, json};

fn main() -> Result<()> {
    let coordinator = std::env::var("WEFT_COORDINATOR").context("set WEFT_COORDINATOR")?;
    let numbers: Vec<u32> = std::env::args().skip(1).map(|text| text.parse()).collect::<Result<_, _>>()?;
    let &[node_id, remote_node_id, gpa] = &numbers[..] else { bail!("usage: fetch_page NODE_ID REMOTE_NODE_ID GPA") };

    let mut transport = TransportManager::new(node_id)?;
    let own = match transport.local_endpoint() {
        TransportEndpoint::Tcp { addr, port } => json!({"transport_type": "tcp", "tcp_addr": addr, "tcp_port": port}),
        #[cfg(feature = "rdma-transport")]
        TransportEndpoint::Rdma { .. } => unreachable!("connections begin over TCP"),
    };
    ureq::post(format!("{coordinator}/nodes/{node_id}/endpoint")).send_json(own)?;

    let listed: Value = ureq::get(format!("{coordinator}/endpoints")).call()?.body_mut().read_json()?;
    for (name, record) in listed["endpoints"].as_object().context("the answer has no endpoints")? {
        if let (Ok(peer_id), Some(addr), Some(port)) =
            (name.parse(), record["tcp_addr"].as_str(), record["tcp_port"].as_u64())
            && peer_id != node_id
        {
            transport
                .connect_peer(peer_id, TransportEndpoint::Tcp { addr: addr.to_owned(), port: port.try_into()? })?;
        }
    }

    let page = transport.fetch_page(gpa.into(), remote_node_id)?;
    println!("{} bytes: {:?}", page.len(), &page[..4]);
    Ok(())
}
