//! Connections and grants while the secret is rotated.

use crate::reading::Attachment;
use crate::world::*;
use weft_transport::{Identity, Keyring, Server, TcpLane};
use weft_wire::{GrantError, cluster_of_secret, serial_of_secret};

fn rotated(serial: &str) -> Vec<u8> {
    format!("{}.{serial}.{}", "1".repeat(64), "ab".repeat(26)).into_bytes()
}

fn text(phase: &str, old: &[u8]) -> Vec<u8> {
    let hex = |secret: &[u8]| secret.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    format!("{phase}\n{}\n{}\n", hex(old), hex(&rotated("1"))).into_bytes()
}

#[test]
fn attachment_continues_whichever_side_advances_first() {
    for (is_encrypted, lender_is_first) in [(false, false), (false, true), (true, false), (true, true)] {
        let (lender, member) = (Identity::new(CLUSTER, SECRET, "rotating", LENDER_LIFE), borrower());
        lender.encryption().set_required(is_encrypted);
        let server = Server::start(lender.clone(), config(0)).unwrap();
        server.store().reserve("r1", 0, EXTENT_BYTES, 1).unwrap();
        let mut attachment = Attachment::of(member.clone(), server.address());
        for phase in ["accept", "use", "retire"] {
            for side in if lender_is_first { [&lender, &member] } else { [&member, &lender] } {
                assert!(side.keyring.update(&text(phase, SECRET)));
                assert_eq!(attachment.exchange(phase.as_bytes(), soon()).unwrap(), phase.as_bytes());
                TcpLane::connect(server.address(), "lender", &member, &options()).unwrap();
            }
        }
        let refused = TcpLane::connect(server.address(), "lender", &borrower(), &options()).unwrap_err();
        assert_eq!(refused.code(), "wrong_secret");
        assert_eq!(lender.keyring.verify(&grant()), Err(GrantError::Forged));
    }
}

#[test]
fn keyring_ignores_text_that_does_not_continue_it() {
    let keyring = Keyring::new(SECRET);
    assert!(keyring.update(&text("use", SECRET)));
    for other in
        [text("accept", SECRET), text("retire", b"a guess"), text("later", SECRET), b"use\naa".to_vec(), vec![]]
    {
        assert!(!keyring.update(&other));
    }
    assert_eq!((keyring.current().serial, keyring.accepted().len()), (1, 2));
}

#[test]
fn only_the_exact_form_is_a_rotated_secret() {
    assert_eq!((serial_of_secret(&rotated("12")), cluster_of_secret(&rotated("12"))), (12, [0xab; 16]));
    for serial in ["0", "01", "+1", "", "1234567890", "1.1"] {
        assert_eq!(serial_of_secret(&rotated(serial)), 0, "{serial}");
    }
}
