//! Distributed key generation: the members make a key together, and each gets a share of it.

use std::mem;

use frost_ed25519::keys::dkg;
use rand_core::OsRng;

use crate::share::KeyShare;
use crate::{MEMBERS_MAX, Packages, ThresholdError, identifier, parse};

enum Step {
    Begun(dkg::round1::SecretPackage),
    Exchanged(dkg::round2::SecretPackage, Packages),
    Ended,
}

/// One member's side of a key generation. What it keeps is secret and exists only in memory, so a member that crashes
/// takes part in a new key generation instead.
pub struct KeyGeneration {
    member: u16,
    step: Step,
}

impl KeyGeneration {
    /// Begins a key generation. Returns the package to send to all other members.
    pub fn begin(member: u16, members: u16, threshold: u16) -> Result<(Self, Vec<u8>), ThresholdError> {
        if members > MEMBERS_MAX || member > members {
            return Err(ThresholdError::of(format!(
                "member {member} of {members}: a committee has at most {MEMBERS_MAX}"
            )));
        }
        let (secret, package) = dkg::part1(identifier(member)?, members, threshold, OsRng)
            .map_err(|error| ThresholdError::from_frost("starting a key generation", &error))?;
        let bytes = package.serialize().map_err(|error| ThresholdError::from_frost("encoding a package", &error))?;
        Ok((Self { member, step: Step::Begun(secret) }, bytes))
    }

    /// Takes the first packages of all other members. Returns a secret package for each of them, to be sent encrypted.
    pub fn exchange(&mut self, packages: Packages) -> Result<Packages, ThresholdError> {
        let Step::Begun(secret) = mem::replace(&mut self.step, Step::Ended) else {
            return Err(ThresholdError::of("this key generation has already exchanged packages".to_owned()));
        };
        let parsed = parse(&packages, "first package", dkg::round1::Package::deserialize)?;
        let (secret, replies) = dkg::part2(secret, &parsed)
            .map_err(|error| ThresholdError::from_frost("exchanging packages for a key", &error))?;
        let mut sent = Packages::new();
        for &member in packages.keys() {
            let package = replies
                .get(&identifier(member)?)
                .ok_or_else(|| ThresholdError::of(format!("there is no package for member {member}")))?;
            let bytes =
                package.serialize().map_err(|error| ThresholdError::from_frost("encoding a package", &error))?;
            sent.insert(member, bytes);
        }
        self.step = Step::Exchanged(secret, packages);
        Ok(sent)
    }

    /// Takes the secret packages that the others made for this member. Returns its share of the new key.
    pub fn finish(&mut self, packages: &Packages) -> Result<KeyShare, ThresholdError> {
        let Step::Exchanged(secret, first) = mem::replace(&mut self.step, Step::Ended) else {
            return Err(ThresholdError::of(
                "this key generation has not exchanged packages, or has finished".to_owned(),
            ));
        };
        let first = parse(&first, "first package", dkg::round1::Package::deserialize)?;
        let second = parse(packages, "secret package", dkg::round2::Package::deserialize)?;
        let (key, group) = dkg::part3(&secret, &first, &second)
            .map_err(|error| ThresholdError::from_frost("generating a key share", &error))?;
        Ok(KeyShare::new(self.member, key, group))
    }
}
