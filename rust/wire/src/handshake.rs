//! The handshake: both sides prove that they know the cluster's secret, without sending it.
//!
//! ```text
//! client → hello, tag 1: cluster_id [16] nonce [32] incarnation u64 name
//! server → hello, tag 2: nonce [32] proof [32] incarnation u64 name      (or a refusal: version, cluster)
//! client → hello, tag 3: proof [32]
//! server → reply                                                        (or a refusal: secret)
//! ```
//!
//! A proof is an HMAC-SHA256 with the hello key over the prover's role and the payloads of both opening frames, so it
//! cannot be reused in another role, connection or cluster. What if an answer is lost? Each side has a deadline for the
//! whole handshake, then closes the connection and keeps no state.
//!
//! The `offset` of the client's last hello names the features that it supports, one bit each, and that of the final
//! reply those of them that the server supports too.
//!
//! A client that encrypts with the certificates derived from the secret first sends a hello with tag 4 and no payload. TLS
//! follows at once, and the handshake runs inside it.
//!
//! The `offset` of the hellos with tags 1 and 4 is the [serial number](crate::serial_of_secret) of the client's secret.

use crate::grant::{authenticate, verifies};
use crate::{NAME_BYTES_MAX, Reader, WireError};

/// Either side may compress what it sends; [`crate::Flags::COMPRESSED`] says from where on.
pub const FEATURE_COMPRESSION: u64 = 1;
/// Everything after the handshake travels in records with a [checksum](crate::ChecksummedHead). Not used under TLS.
pub const FEATURE_CHECKSUMS: u64 = 2;
/// Every peer can encrypt (4) and fill (8). Peers of 0.5.0 test these bits.
pub const FEATURES_ALWAYS: u64 = 4 | 8;
/// After the handshake, the connection carries the packets of a shared range in both directions, instead of requests.
pub const FEATURE_DUPLEX: u64 = 16;
/// Those packets have the format of `postcard`. Pagers of 0.5.0 lack it, and are refused.
pub const FEATURE_POSTCARD: u64 = 32;
/// Writes may have [`crate::Flags::STRIDED`]. Lenders of 0.5.0 lack it.
pub const FEATURE_STRIDES: u64 = 64;
/// Messages of [`crate::LENGTH_TOPIC`] are answered. Lenders of 0.5.0 lack it.
pub const FEATURE_LENGTHS: u64 = 128;

/// How the explanation of a `tls_mismatch` begins if the client should connect again with derived certificates.
pub const ENCRYPTION_REQUIRED: &str = "the cluster is encrypted";
/// `weft encryption on` of 0.5.0 asks for the peers that cannot encrypt. The answer is always empty.
pub const UNENCRYPTED_PEERS_TOPIC: u64 = 0x5745_4e00;

/// Why two pagers cannot share a range.
pub fn range_version_mismatch(older: &str, newer: &str) -> String {
    format!(
        "{older} has version 1 of the packets of ranges (Weft 0.5.0), and {newer} has version 2 (later releases); stop \
         all pagers of the range, and start them with the same release"
    )
}

/// The Ed25519 key of a `role` in the derived certificates for `name`.
pub fn tls_seed(key: &[u8], role: &str, name: &str) -> [u8; 32] {
    authenticate(key, format!("weft/1 tls {role} {name}").as_bytes())
}

/// The key for proofs, derived from the cluster's secret.
pub fn hello_key(secret: &[u8]) -> [u8; 32] {
    authenticate(secret, b"weft/1 hello")
}

/// The abstract UNIX socket on which one incarnation of a lender serves extents to processes on its host. Computing the
/// name takes the cluster's secret, so no other process can take it in advance, although all can see it once it exists.
pub fn ipc_socket(hello_key: &[u8; 32], cluster_id: &[u8; 16], lender: &str, incarnation: u64) -> String {
    let mut message = b"weft/1 near".to_vec();
    message.extend_from_slice(cluster_id);
    message.extend_from_slice(&incarnation.to_le_bytes());
    message.extend_from_slice(lender.as_bytes());
    let digest = authenticate(hello_key, &message);
    let number = u128::from_le_bytes(digest[..16].try_into().expect("sixteen bytes"));
    format!("weft-near-{number:032x}")
}

/// The steps, as the `tag` of a hello frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Hello {
    /// The client's opening.
    Client = 1,
    /// The server's answer and proof.
    Server = 2,
    /// The client's proof.
    Proof = 3,
    /// Before the others: TLS follows.
    Encrypt = 4,
}

/// The client's opening.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// The cluster the client belongs to.
    pub cluster_id: [u8; 16],
    /// Fresh random bytes.
    pub nonce: [u8; 32],
    /// The client's incarnation.
    pub incarnation: u64,
    /// The client's node or process name.
    pub name: String,
}

/// The server's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerHello {
    /// Fresh random bytes.
    pub nonce: [u8; 32],
    /// Proof that the server knows the secret.
    pub proof: [u8; 32],
    /// The server's incarnation.
    pub incarnation: u64,
    /// The server's node name.
    pub name: String,
}

/// The client's proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientProof {
    /// Proof that the client knows the secret.
    pub proof: [u8; 32],
}

impl ClientHello {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(56 + self.name.len());
        bytes.extend_from_slice(&self.cluster_id);
        bytes.extend_from_slice(&self.nonce);
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(self.name.as_bytes());
        bytes
    }

    /// Decodes what a client sent.
    ///
    /// # Errors
    /// A wrong length, or a name that is not text.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, "a client hello has at least 56 bytes");
        let (cluster_id, nonce, incarnation) = (reader.array()?, reader.array()?, reader.u64()?);
        Ok(Self { cluster_id, nonce, incarnation, name: name(reader.rest)? })
    }
}

impl ServerHello {
    /// The answer to `client` of a server with this key.
    pub fn prove(key: &[u8; 32], client: &ClientHello, nonce: [u8; 32], incarnation: u64, name: &str) -> Self {
        let proof = authenticate(key, &transcript(b"server", client, &nonce, incarnation, name));
        Self { nonce, proof, incarnation, name: name.to_owned() }
    }

    /// Whether the server that sent this knows the secret behind `key`.
    pub fn verifies(&self, key: &[u8; 32], client: &ClientHello) -> bool {
        verifies(key, &transcript(b"server", client, &self.nonce, self.incarnation, &self.name), &self.proof)
    }

    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(72 + self.name.len());
        bytes.extend_from_slice(&self.nonce);
        bytes.extend_from_slice(&self.proof);
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(self.name.as_bytes());
        bytes
    }

    /// Decodes what a server sent.
    ///
    /// # Errors
    /// A wrong length, or a name that is not text.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(bytes, "a server hello has at least 72 bytes");
        let (nonce, proof, incarnation) = (reader.array()?, reader.array()?, reader.u64()?);
        Ok(Self { nonce, proof, incarnation, name: name(reader.rest)? })
    }
}

impl ClientProof {
    /// The client's proof, once the server's was verified.
    pub fn prove(key: &[u8; 32], client: &ClientHello, server: &ServerHello) -> Self {
        let transcript = transcript(b"client", client, &server.nonce, server.incarnation, &server.name);
        Self { proof: authenticate(key, &transcript) }
    }

    /// Whether the client that sent this knows the secret behind `key`.
    pub fn verifies(&self, key: &[u8; 32], client: &ClientHello, server: &ServerHello) -> bool {
        verifies(key, &transcript(b"client", client, &server.nonce, server.incarnation, &server.name), &self.proof)
    }

    /// Decodes what a client sent.
    ///
    /// # Errors
    /// A wrong length.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Ok(Self { proof: bytes.try_into().map_err(|_| WireError::Payload("a client proof has 32 bytes"))? })
    }
}

fn transcript(role: &[u8; 6], client: &ClientHello, nonce: &[u8; 32], incarnation: u64, server_name: &str) -> Vec<u8> {
    let client = client.encode();
    let mut bytes = Vec::with_capacity(64 + client.len() + server_name.len());
    bytes.extend_from_slice(b"weft hello 1 ");
    bytes.extend_from_slice(role);
    bytes.extend_from_slice(&(client.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&client);
    bytes.extend_from_slice(nonce);
    bytes.extend_from_slice(&incarnation.to_le_bytes());
    bytes.extend_from_slice(server_name.as_bytes());
    bytes
}

/// Checks a name that a peer sent.
pub(crate) fn name(bytes: &[u8]) -> Result<String, WireError> {
    if bytes.len() > NAME_BYTES_MAX {
        return Err(WireError::Payload("a name is longer than 256 bytes"));
    }
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| WireError::Payload("a name is not utf-8"))
}
