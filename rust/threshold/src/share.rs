//! A member's share of the group's key, and signing with it.

use frost_ed25519::keys::{KeyPackage, PublicKeyPackage};
use frost_ed25519::round1::{self, SigningCommitments, SigningNonces};
use frost_ed25519::round2::{self, SignatureShare};
use frost_ed25519::{SigningPackage, aggregate};
use rand_core::OsRng;

use crate::{Packages, ThresholdError, parse};

/// Length of an Ed25519 signature.
pub const SIGNATURE_BYTES: usize = 64;
const KEY_BYTES: usize = 32;

/// A member's secret share, with the public shares of all members.
pub struct KeyShare {
    member: u16,
    key: KeyPackage,
    group: PublicKeyPackage,
}

/// The secret half of a commitment. [`KeyShare::sign`] consumes it, because two signatures with the same nonces reveal
/// the key share. It cannot be copied or stored, so nonces that a crash left unused are never used.
pub struct Nonces(SigningNonces);

impl KeyShare {
    pub(crate) fn new(member: u16, key: KeyPackage, group: PublicKeyPackage) -> Self {
        Self { member, key, group }
    }

    /// The share as bytes, which are secret.
    pub fn encode(&self) -> Result<Vec<u8>, ThresholdError> {
        let failed = |error| ThresholdError::from_frost("encoding a key share", &error);
        let key = self.key.serialize().map_err(failed)?;
        let length = u32::try_from(key.len()).map_err(|_| ThresholdError::of("a key share is too long".to_owned()))?;
        let mut bytes = Vec::with_capacity(key.len() + 256);
        bytes.extend(self.member.to_le_bytes());
        bytes.extend(length.to_le_bytes());
        bytes.extend(key);
        bytes.extend(self.group.serialize().map_err(failed)?);
        Ok(bytes)
    }

    /// Reads what [`KeyShare::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, ThresholdError> {
        let short = || ThresholdError::of("a key share is truncated".to_owned());
        let (member, rest) = bytes.split_first_chunk::<2>().ok_or_else(short)?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(short)?;
        let (key, group) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(short)?;
        let failed = |error| ThresholdError::from_frost("reading a key share", &error);
        Ok(Self {
            member: u16::from_le_bytes(*member),
            key: KeyPackage::deserialize(key).map_err(failed)?,
            group: PublicKeyPackage::deserialize(group).map_err(failed)?,
        })
    }

    /// This member's number.
    #[must_use]
    pub fn member(&self) -> u16 {
        self.member
    }

    /// The public key under which the group's signatures verify.
    pub fn group_key(&self) -> Result<[u8; KEY_BYTES], ThresholdError> {
        let bytes = self
            .group
            .verifying_key()
            .serialize()
            .map_err(|error| ThresholdError::from_frost("encoding the group's key", &error))?;
        bytes.try_into().map_err(|_| ThresholdError::of("the group's key does not have 32 bytes".to_owned()))
    }

    /// The public shares of all members.
    #[must_use]
    pub fn group(&self) -> Group {
        Group(self.group.clone())
    }

    /// Makes nonces for one signature. Returns them with the commitment for the other signers.
    pub fn commit(&self) -> Result<(Nonces, Vec<u8>), ThresholdError> {
        let (nonces, commitments) = round1::commit(self.key.signing_share(), &mut OsRng);
        let bytes =
            commitments.serialize().map_err(|error| ThresholdError::from_frost("encoding a commitment", &error))?;
        Ok((Nonces(nonces), bytes))
    }

    /// This member's share of the signature of a message by the members that sent these commitments.
    pub fn sign(&self, nonces: Nonces, commitments: &Packages, message: &[u8]) -> Result<Vec<u8>, ThresholdError> {
        let package = signing_package(commitments, message)?;
        let share = round2::sign(&package, &nonces.0, &self.key)
            .map_err(|error| ThresholdError::from_frost("signing", &error))?;
        Ok(share.serialize())
    }
}

/// The public shares of all members: enough to combine signature shares, and to tell whose is invalid.
pub struct Group(PublicKeyPackage);

impl Group {
    /// The public shares as bytes.
    pub fn encode(&self) -> Result<Vec<u8>, ThresholdError> {
        self.0.serialize().map_err(|error| ThresholdError::from_frost("encoding the public shares", &error))
    }

    /// Reads what [`Group::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<Self, ThresholdError> {
        PublicKeyPackage::deserialize(bytes)
            .map(Self)
            .map_err(|error| ThresholdError::from_frost("reading the public shares", &error))
    }

    /// Combines signature shares. An invalid share names its author.
    pub fn combine(
        &self,
        commitments: &Packages,
        shares: &Packages,
        message: &[u8],
    ) -> Result<[u8; SIGNATURE_BYTES], ThresholdError> {
        let package = signing_package(commitments, message)?;
        let shares = parse(shares, "signature share", SignatureShare::deserialize)?;
        let signature = aggregate(&package, &shares, &self.0)
            .map_err(|error| ThresholdError::from_frost("combining signature shares", &error))?;
        let bytes =
            signature.serialize().map_err(|error| ThresholdError::from_frost("encoding a signature", &error))?;
        bytes.try_into().map_err(|_| ThresholdError::of("a signature does not have 64 bytes".to_owned()))
    }
}

/// Checks that a commitment can be signed with. A proposer calls this before it passes the commitment on, since other
/// members would refuse to sign because of it.
pub fn check_commitment(commitment: &[u8]) -> Result<(), ThresholdError> {
    SigningCommitments::deserialize(commitment)
        .map(|_| ())
        .map_err(|error| ThresholdError::from_frost("reading a commitment", &error))
}

fn signing_package(commitments: &Packages, message: &[u8]) -> Result<SigningPackage, ThresholdError> {
    Ok(SigningPackage::new(parse(commitments, "commitment", SigningCommitments::deserialize)?, message))
}
