//! TLS between a borrower and a lender: which peers are accepted, what the others are told, and that a third party
//! cannot read, change or stall the traffic.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::reading::Attachment;
use crate::world::*;
use weft_transport::{ConnectOptions, Identity, Server, ServerConfig, TcpLane, Tls, TlsPart, TransportError};
use weft_wire::Range;

fn borrower_with(tls: Option<Arc<Tls>>) -> Identity {
    borrower().with_tls(tls)
}

fn connect(address: SocketAddr, identity: &Identity) -> Result<TcpLane, TransportError> {
    TcpLane::connect(address, "lender", identity, &options())
}

fn refusal(address: SocketAddr, identity: &Identity) -> (&'static str, String) {
    let error = connect(address, identity).expect_err("it should have been refused");
    (error.code(), error.to_string())
}

/// What a proxy does to the bytes in one direction, at byte `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    None,
    Cut,
    Flip,
    Repeat,
    Leave,
}

pub(crate) struct Proxy {
    pub address: SocketAddr,
    /// Everything that passed through, in both directions.
    pub seen: Arc<Mutex<Vec<u8>>>,
    /// Connections made through it.
    pub connections: Arc<AtomicUsize>,
}

/// Forwards to `target`, and applies `harm` at byte `at` of what the second connection returns: that of the reads
/// of an [`Attachment`].
pub(crate) fn proxy(target: SocketAddr, harm: Harm, at: usize) -> Proxy {
    proxy_both(target, Harm::None, harm, at)
}

/// The same, and applies `there` to what the first connection sends: that of its flushes.
pub(crate) fn proxy_both(target: SocketAddr, there: Harm, back: Harm, at: usize) -> Proxy {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let seen = Arc::new(Mutex::new(Vec::new()));
    let connections = Arc::new(AtomicUsize::new(0));
    let (saw, counted) = (Arc::clone(&seen), Arc::clone(&connections));
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(target)) else { return };
            let (there, back) = match counted.fetch_add(1, Ordering::SeqCst) {
                0 => (there, Harm::None),
                1 => (Harm::None, back),
                _ => (Harm::None, Harm::None),
            };
            for (from, to, harm) in [(&client, &server, there), (&server, &client, back)] {
                let (from, to) = (from.try_clone().expect("a descriptor"), to.try_clone().expect("a descriptor"));
                let saw = Arc::clone(&saw);
                std::thread::spawn(move || {
                    let _ = forward(&from, &to, &saw, harm, at);
                    let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
                });
            }
        }
    });
    Proxy { address, seen, connections }
}

fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    seen: &Mutex<Vec<u8>>,
    harm: Harm,
    at: usize,
) -> std::io::Result<()> {
    let mut done = 0;
    let mut buffer = vec![0; 64 << 10];
    loop {
        let got = from.read(&mut buffer)?;
        if got == 0 {
            return Ok(());
        }
        seen.lock().expect("no panic while locked").extend_from_slice(&buffer[..got]);
        let bytes = &mut buffer[..got];
        if (done..done + got).contains(&at) {
            let here = at - done;
            match harm {
                Harm::None => {}
                Harm::Cut => return to.write_all(&bytes[..here]),
                Harm::Flip => bytes[here] ^= 1 << (at % 8),
                Harm::Repeat => to.write_all(&bytes[..here])?,
                Harm::Leave => {
                    to.write_all(&bytes[..here])?;
                    done += got;
                    continue;
                }
            }
        }
        to.write_all(bytes)?;
        done += got;
    }
}

#[test]
fn tls_hides_traffic() {
    let server = lender_under_tls();
    let path = proxy(server.address(), Harm::None, 0);
    let secret_page = b"what is in this page is a secret ".repeat(100);
    let back = Attachment::of(borrower_under_tls(), path.address).exchange(&secret_page, soon()).unwrap();
    assert!(back == secret_page);
    let seen = path.seen.lock().unwrap();
    assert!(seen.len() > 2 * secret_page.len(), "both ways went by the proxy");
    let contains = |wanted: &[u8]| seen.windows(wanted.len()).any(|window| window == wanted);
    assert!(!contains(&secret_page[..16]));
    // Nor are the frames' magic, the region's name or the parties' names and certificates readable.
    for word in [&b"WEFT"[..], b"r1", b"weft:lender", b"weft:borrower"] {
        assert!(word.len() < 4 || !contains(word), "{word:?} was in the clear");
    }
    drop(seen);
    // Proof that the proxy would have seen it: the same exchange without TLS.
    let plain = lender();
    let path = proxy(plain.address(), Harm::None, 0);
    Attachment::of(borrower(), path.address).exchange(&secret_page, soon()).unwrap();
    assert!(path.seen.lock().unwrap().windows(16).any(|window| window == &secret_page[..16]));
}

#[test]
fn tls_lender_explains_to_plain_peer() {
    let server = lender_under_tls();
    let (code, sentence) = refusal(server.address(), &borrower());
    assert_eq!(code, "tls_mismatch");
    assert!(
        sentence.contains("lender accepts only TLS; set WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY here"),
        "{sentence}"
    );
    until(|| server.counters().list().contains(&("tls_refused".to_owned(), 1)));
}

#[test]
fn plain_lender_explains_to_tls_peer() {
    let server = lender();
    let (code, sentence) = refusal(server.address(), &borrower_under_tls());
    assert_eq!(code, "tls_mismatch");
    assert!(sentence.contains("lender has no TLS"), "{sentence}");
    assert!(sentence.contains("set WEFT_TLS_CA, WEFT_TLS_CERT and WEFT_TLS_KEY there"), "{sentence}");
    assert_eq!(server.counters().refused(weft_wire::Code::TlsMismatch), 1);
}

#[test]
fn lender_of_another_authority_is_refused() {
    let server = lender_with(Some(Certificates::new().tls("lender")), config(0));
    let (code, sentence) = refusal(server.address(), &borrower_under_tls());
    assert_eq!(code, "certificate_refused");
    assert!(
        sentence.starts_with("lender presented a certificate that was rejected: a different CA signed it"),
        "{sentence}"
    );
    assert!(sentence.contains("WEFT_TLS_CA"), "{sentence}");
}

#[test]
fn borrower_of_another_authority_is_refused() {
    // It trusts the lender's authority but shows a certificate of another one.
    let (ours, theirs) = (Certificates::shared(), Certificates::new());
    let stranger = theirs.issue(&["borrower"], now_s(), DAY_S);
    let tls =
        Tls::from_pem(ours.root().certificate.as_bytes(), stranger.certificate.as_bytes(), stranger.key.as_bytes());
    let server = lender_under_tls();
    let (code, sentence) = refusal(server.address(), &borrower_with(Some(Arc::new(tls.unwrap()))));
    assert_eq!(code, "certificate_refused");
    assert!(
        sentence.starts_with("lender rejected the certificate of this process: a different CA signed it"),
        "{sentence}"
    );
    until(|| server.counters().list().contains(&("tls_refused".to_owned(), 1)));
}

#[test]
fn expired_certificate_is_refused() {
    let ours = Certificates::shared();
    let old = ours.tls_with(&ours.issue(&["lender"], now_s() - 10 * DAY_S, DAY_S));
    let server = lender_with(Some(old), config(0));
    let (code, sentence) = refusal(server.address(), &borrower_under_tls());
    assert_eq!(code, "certificate_refused");
    assert!(sentence.starts_with("lender presented a certificate that was rejected: it has expired"), "{sentence}");

    let old = ours.tls_with(&ours.issue(&["borrower"], now_s() - 10 * DAY_S, DAY_S));
    let server = lender_under_tls();
    let (code, sentence) = refusal(server.address(), &borrower_with(Some(old)));
    assert_eq!(code, "certificate_refused");
    assert!(sentence.starts_with("lender rejected the certificate of this process: it has expired"), "{sentence}");
}

#[test]
fn running_server_uses_renewed_certificate() {
    let ours = Certificates::shared();
    let tls = ours.tls_with(&ours.issue(&["lender"], now_s() - 10 * DAY_S, DAY_S));
    let server = lender_with(Some(Arc::clone(&tls)), config(0));
    assert_eq!(refusal(server.address(), &borrower_under_tls()).0, "certificate_refused");

    let refused = tls.renew(&ours.tls("other")).unwrap_err();
    assert_eq!(refused.to_string(), "WEFT_TLS_CERT is for other, and this process runs as lender");
    tls.renew(&ours.tls("lender")).unwrap();
    let lane = connect(server.address(), &borrower_under_tls());
    assert!(lane.is_ok(), "{:?}", lane.err());
}

#[test]
fn future_certificate_is_refused() {
    let ours = Certificates::shared();
    let early = ours.tls_with(&ours.issue(&["lender"], now_s() + DAY_S, DAY_S));
    let (code, sentence) = refusal(lender_with(Some(early), config(0)).address(), &borrower_under_tls());
    assert_eq!(code, "certificate_refused");
    assert!(sentence.contains("not valid yet"), "{sentence}");
}

/// Holds a valid certificate for one node but claims to be another.
fn impostor(name: &str, held: &str) -> Identity {
    let mut identity =
        Identity::new(CLUSTER, SECRET, name, LENDER_LIFE).with_tls(Some(Certificates::shared().tls(held)));
    name.clone_into(&mut identity.name);
    identity
}

#[test]
fn name_must_match_certificate() {
    let server = Server::start(impostor("lender", "other"), config(0)).unwrap();
    let (code, sentence) = refusal(server.address(), &borrower_under_tls());
    assert_eq!(code, "certificate_refused");
    assert!(sentence.contains("it is for other, but the peer identifies as lender"), "{sentence}");

    let server = lender_under_tls();
    let (code, sentence) = refusal(server.address(), &impostor("borrower", "borrow"));
    assert_eq!(code, "certificate_refused");
    assert!(sentence.contains("it is for borrow, but the peer identifies as borrower"), "{sentence}");
}

#[test]
fn process_name_includes_machine_name() {
    let tls = Certificates::shared().tls("gpu-1");
    assert_eq!(tls.name_for("gpu-1"), "gpu-1");
    assert_eq!(tls.name_for("gpu-1:77"), "gpu-1:77");
    assert_eq!(tls.name_for("gpu-17"), "gpu-1:gpu-17");
    let server = lender_under_tls();
    let lane = connect(server.address(), &borrower_with(Some(tls)));
    assert!(lane.is_ok(), "{:?}", lane.err());
}

#[test]
fn certificates_are_read_as_editors_save_them() {
    let (ours, theirs) = (Certificates::shared(), Certificates::new());
    let issued = ours.issue(&["lender"], now_s(), DAY_S);
    // Two authorities in one file, each saved with a byte-order mark and without a line end, one in Windows' form.
    let roots = format!(
        "\u{feff}{}\u{feff}{}",
        theirs.root().certificate.trim_end(),
        ours.root().certificate.replace('\n', " \r\n")
    );
    let tls = Tls::from_pem(roots.as_bytes(), issued.certificate.as_bytes(), issued.key.as_bytes()).unwrap();
    tls.check().unwrap();
    let wide: Vec<u8> = [0xff, 0xfe].into_iter().chain(roots.encode_utf16().flat_map(u16::to_le_bytes)).collect();
    let refusal = Tls::from_pem(&wide, issued.certificate.as_bytes(), issued.key.as_bytes()).unwrap_err().to_string();
    assert!(refusal.contains("WEFT_TLS_CA") && refusal.contains("not as UTF-16"), "{refusal}");
}

#[test]
fn mismatched_tls_files_name_the_variable() {
    let (ours, theirs) = (Certificates::shared(), Certificates::new());
    let (mine, other) = (ours.issue(&["a"], now_s(), DAY_S), ours.issue(&["b"], now_s(), DAY_S));
    let root = ours.root().certificate.as_bytes();
    let part = |authority: &[u8], certificate: &[u8], key: &[u8]| {
        Tls::from_pem(authority, certificate, key).and_then(|tls| tls.check()).expect_err("it should be refused")
    };
    let error = part(root, mine.certificate.as_bytes(), other.key.as_bytes());
    assert_eq!(error.to_string(), "WEFT_TLS_KEY is not the key of the certificate in WEFT_TLS_CERT");
    assert_eq!(part(b"nothing", mine.certificate.as_bytes(), mine.key.as_bytes()).part, TlsPart::Authority);
    assert_eq!(part(root, b"nothing", mine.key.as_bytes()).part, TlsPart::Certificate);
    assert_eq!(part(root, mine.certificate.as_bytes(), b"nothing").part, TlsPart::Key);
    let nameless = part(root, root, ours.root().key.as_bytes());
    assert!(nameless.to_string().contains("without a node name"), "{nameless}");
    let foreign = part(theirs.root().certificate.as_bytes(), mine.certificate.as_bytes(), mine.key.as_bytes());
    assert_eq!(foreign.to_string(), "WEFT_TLS_CERT was not signed by the CA in WEFT_TLS_CA");
    let old = ours.issue(&["a"], now_s() - 10 * DAY_S, DAY_S);
    let expired = part(root, old.certificate.as_bytes(), old.key.as_bytes());
    assert!(expired.to_string().starts_with("WEFT_TLS_CERT has expired"), "{expired}");
}

#[test]
fn damaged_records_never_yield_wrong_bytes() {
    let server = lender_under_tls();
    let bytes = pattern(120_000, 9);
    let clean = proxy(server.address(), Harm::None, 0);
    assert!(Attachment::of(borrower_under_tls(), clean.address).exchange(&bytes, soon()).unwrap() == bytes);
    let impatient = ConnectOptions { timeout: Duration::from_millis(400), ..options() };
    let harms = [Harm::Cut, Harm::Flip, Harm::Repeat, Harm::Leave];
    for (harm, there) in harms.into_iter().flat_map(|harm| [(harm, false), (harm, true)]) {
        // During the handshake, in the headers after it, and in bulk data. Omitted bytes cost a whole deadline each
        // time.
        let all = [0, 7, 100, 700, 1200, 1500, 5000, 110_000];
        for at in if harm == Harm::Leave { &all[4..] } else { &all[..] } {
            let at = *at;
            let (out, home) = if there { (harm, Harm::None) } else { (Harm::None, harm) };
            let path = proxy_both(server.address(), out, home, at);
            let mut attachment = Attachment::with(borrower_under_tls(), path.address, impatient.clone());
            // Bytes omitted at the end of an answer are waited for, like anything that does not arrive.
            let retry = if harm == Harm::Leave { 400 } else { 5000 };
            match attachment.exchange(&bytes, Instant::now() + Duration::from_millis(retry)) {
                Ok(back) => assert!(back == bytes, "{harm:?} at {at} let wrong bytes through"),
                Err(error) => {
                    let waited = harm == Harm::Leave && error.code == "timed_out";
                    // The first byte decides whether it is TLS at all; if it is neither TLS nor our protocol, the error
                    // is final.
                    let no_tls = at == 0 && error.code == "tls_mismatch";
                    assert!(waited || no_tls, "{harm:?} at {at}: {error:?}");
                }
            }
            // Two more than the flush and the read need.
            assert!(path.connections.load(Ordering::SeqCst) <= 2 + 2, "{harm:?} at {at} took many connections");
        }
    }
}

#[test]
fn stalled_handshake_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let mut identity_options = options();
    identity_options.timeout = Duration::from_millis(300);
    let began = Instant::now();
    let error =
        TcpLane::connect(address, "silent", &borrower_under_tls(), &identity_options).expect_err("it is silent");
    assert_eq!(error.code(), "timed_out");
    assert_eq!(error.peer(), "silent");
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    drop(listener);
}

/// A peer that sends a byte now and then must not count as making progress.
#[test]
fn trickling_handshake_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound");
    let stop = Arc::new(AtomicBool::new(false));
    let stopping = Arc::clone(&stop);
    let trickle = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("it connects");
        let mut head = vec![22, 3, 3, 0x3f, 0xff];
        head.resize(4096, 0);
        for byte in head {
            if stopping.load(Ordering::SeqCst) || stream.write_all(&[byte]).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    });
    let mut impatient = options();
    impatient.timeout = Duration::from_millis(300);
    let began = Instant::now();
    let error = TcpLane::connect(address, "slow", &borrower_under_tls(), &impatient).expect_err("it is too slow");
    assert_eq!(error.code(), "timed_out", "{error} {error:?}");
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    stop.store(true, Ordering::SeqCst);
    trickle.join().expect("it ends");
}

#[test]
fn unfinished_handshakes_do_not_block_others() {
    let server =
        lender_with(Some(Certificates::shared().tls("lender")), ServerConfig { connections_max: 1000, ..config(0) });
    // The beginning of a record and nothing more, far more often than a loop keeps unproved connections.
    let idlers: Vec<TcpStream> = (0..200)
        .map(|_| {
            let mut stream = TcpStream::connect(server.address()).expect("the lender listens");
            stream.write_all(&[22, 3, 1, 1, 0, 1]).expect("it takes bytes");
            stream
        })
        .collect();
    let back = Attachment::of(borrower_under_tls(), server.address()).exchange(b"in between", soon()).unwrap();
    assert_eq!(back, b"in between");
    let count =
        |name: &str| server.counters().list().iter().find(|(known, _)| known == name).map_or(0, |(_, count)| *count);
    until(|| count("connections_turned_away") + count("connections_stalled") == 200);
    drop(idlers);
}

#[test]
fn unproved_connections_do_not_fill_a_small_table() {
    let small = ServerConfig { connections_max: 32, handshake_deadline: Duration::from_secs(600), ..config(0) };
    let server = lender_with(Some(Certificates::shared().tls("lender")), small);
    let count =
        |name: &str| server.counters().list().iter().find(|(known, _)| known == name).map_or(0, |(_, count)| *count);
    let idlers: Vec<TcpStream> = (0..100).map(|_| TcpStream::connect(server.address()).expect("it listens")).collect();
    until(|| count("connections_turned_away") >= 100 - 24);
    let back = Attachment::of(borrower_under_tls(), server.address()).exchange(b"in between", soon()).unwrap();
    assert_eq!(back, b"in between");
    drop(idlers);
}

#[test]
fn tls_carries_concurrent_transfers() {
    let server = lender_under_tls();
    let address = server.address();
    std::thread::scope(|scope| {
        for lane in 0..4u64 {
            scope.spawn(move || {
                let mut peer = peer_as(borrower_under_tls(), address);
                let opened = peer.open(&grant(), 0, LENDER_LIFE, soon()).unwrap();
                for round in 0..20u64 {
                    let length = [1, 4096, 70_000, 900_000][usize::try_from((lane + round) % 4).unwrap()];
                    let bytes = pattern(length, lane * 100 + round);
                    let range = Range { offset: lane << 20, length: length as u64 };
                    peer.write(opened, range, &bytes, soon()).unwrap();
                    let mut back = vec![0; length];
                    peer.read(opened, range, &mut back, soon()).unwrap();
                    assert!(back == bytes, "lane {lane}, round {round}");
                }
            });
        }
    });
}
