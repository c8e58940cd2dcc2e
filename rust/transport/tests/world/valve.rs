//! A proxy that holds requests back, so that its lender is unresponsive.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;

pub struct Valve {
    pub address: SocketAddr,
    /// Connections with lower numbers are held.
    held_below: Mutex<usize>,
    changed: Condvar,
    connections: AtomicUsize,
    ended: AtomicUsize,
    /// By connection.
    received: Mutex<BTreeMap<usize, usize>>,
}

impl Valve {
    pub fn before(lender: SocketAddr) -> Arc<Self> {
        let listener = TcpListener::bind((super::host(), 0)).expect("a port is free");
        let (held_below, changed, connections, ended, received) = Default::default();
        let address = listener.local_addr().expect("it is bound");
        let valve = Arc::new(Self { address, held_below, changed, connections, ended, received });
        let shared = Arc::clone(&valve);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(lender) else { return };
                let (valve, number) = (Arc::clone(&shared), shared.connections.fetch_add(1, Ordering::SeqCst));
                thread::spawn(move || valve.forward(number, &client, &server));
            }
        });
        valve
    }

    /// Holds the requests of the existing connections. They are kept even if their client disconnects.
    pub fn hold(&self) {
        *self.held_below.lock().unwrap() = self.connections.load(Ordering::SeqCst);
    }

    pub fn release(&self) {
        *self.held_below.lock().unwrap() = 0;
        self.changed.notify_all();
    }

    /// The bytes that clients have sent.
    pub fn received(&self) -> usize {
        self.received_by_connection().iter().sum()
    }

    pub fn received_by_connection(&self) -> Vec<usize> {
        self.received.lock().unwrap().values().copied().collect()
    }

    /// The connections that the lender has closed.
    pub fn ended(&self) -> usize {
        self.ended.load(Ordering::SeqCst)
    }

    fn forward(&self, number: usize, mut client: &TcpStream, mut server: &TcpStream) {
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let (sender, chunks) = mpsc::channel::<Vec<u8>>();
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut buffer = vec![0; 256 << 10];
                while let Ok(got @ 1..) = client.read(&mut buffer) {
                    let _ = sender.send(buffer[..got].to_vec());
                    *self.received.lock().unwrap().entry(number).or_default() += got;
                }
            });
            scope.spawn(move || {
                for chunk in chunks {
                    drop(self.changed.wait_while(self.held_below.lock().unwrap(), |below| number < *below));
                    let _ = server.write_all(&chunk);
                }
                let _ = server.shutdown(Shutdown::Write);
            });
            let mut buffer = vec![0; 256 << 10];
            while let Ok(got @ 1..) = server.read(&mut buffer) {
                let _ = client.write_all(&buffer[..got]);
            }
            let _ = client.shutdown(Shutdown::Both);
            self.ended.fetch_add(1, Ordering::SeqCst);
        });
    }
}
