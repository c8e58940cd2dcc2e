//! Committees that make a key and sign with it.

#![allow(missing_docs)]

use weft_threshold::{KeyGeneration, KeyShare, Nonces, Packages, check_commitment};

fn committee(members: u16, threshold: u16) -> Vec<KeyShare> {
    let (mut sides, first): (Vec<_>, Vec<_>) =
        (1..=members).map(|member| KeyGeneration::begin(member, members, threshold).unwrap()).unzip();
    let others = |member: u16| -> Packages {
        (1..=members)
            .zip(&first)
            .filter(|&(other, _)| other != member)
            .map(|(other, bytes)| (other, bytes.clone()))
            .collect()
    };
    let sent: Vec<Packages> =
        (1..=members).zip(&mut sides).map(|(member, side)| side.exchange(others(member)).unwrap()).collect();
    (1..=members)
        .zip(&mut sides)
        .map(|(member, side)| {
            let received = (1..=members).zip(&sent).filter_map(|(from, to)| Some((from, to.get(&member)?.clone())));
            side.finish(&received.collect()).unwrap()
        })
        .collect()
}

fn commit(signers: &[&KeyShare]) -> (Vec<Nonces>, Packages) {
    let (nonces, commitments): (Vec<_>, Vec<_>) = signers.iter().map(|share| share.commit().unwrap()).unzip();
    (nonces, signers.iter().map(|share| share.member()).zip(commitments).collect())
}

fn sign(signers: &[&KeyShare], message: &[u8]) -> (Packages, Packages) {
    let (nonces, commitments) = commit(signers);
    let shares = signers
        .iter()
        .zip(nonces)
        .map(|(share, nonces)| (share.member(), share.sign(nonces, &commitments, message).unwrap()))
        .collect();
    (commitments, shares)
}

#[test]
fn three_of_four_sign_with_one_key() {
    let members = committee(4, 3);
    assert!(members.iter().all(|share| share.group_key().unwrap() == members[0].group_key().unwrap()));
    let (commitments, shares) = sign(&[&members[0], &members[2], &members[3]], b"message");
    members[1].group().combine(&commitments, &shares, b"message").unwrap();
}

#[test]
fn fewer_members_than_the_threshold_sign_nothing() {
    let members = committee(4, 3);
    let signers = [&members[0], &members[1]];
    let (mut nonces, commitments) = commit(&signers);
    assert!(signers[0].sign(nonces.remove(0), &commitments, b"message").is_err());
}

#[test]
fn a_bad_share_names_its_author() {
    let members = committee(4, 3);
    let (commitments, mut shares) = sign(&[&members[0], &members[1], &members[2]], b"message");
    let (_, other) = sign(&[&members[0], &members[1], &members[2]], b"another message");
    shares.insert(2, other[&2].clone());
    let error = members[0].group().combine(&commitments, &shares, b"message").unwrap_err();
    assert_eq!(error.culprits(), [2]);
}

#[test]
fn a_commitment_is_checked_before_others_sign_with_it() {
    let (_, commitment) = committee(3, 2)[0].commit().unwrap();
    check_commitment(&commitment).unwrap();
    for wrong in [&commitment[1..], &[0; 69], b""] {
        assert!(check_commitment(wrong).is_err());
    }
}

#[test]
fn a_share_of_a_key_can_be_stored() {
    let members = committee(3, 2);
    let restored = KeyShare::decode(&members[0].encode().unwrap()).unwrap();
    let (commitments, shares) = sign(&[&restored, &members[1]], b"message");
    restored.group().combine(&commitments, &shares, b"message").unwrap();
    assert!(KeyShare::decode(b"abc").is_err());
}

#[test]
fn a_wrong_first_package_names_its_author() {
    let (mut side, _) = KeyGeneration::begin(1, 3, 2).unwrap();
    let (_, second) = KeyGeneration::begin(2, 3, 2).unwrap();
    let error = side.exchange(Packages::from([(2, second.clone()), (3, second)])).unwrap_err();
    assert_eq!(error.culprits(), [3]);
}

#[test]
fn fuzz_shares() {
    let share = committee(2, 2).remove(0);
    let valid = [share.encode().unwrap(), share.group().encode().unwrap(), share.commit().unwrap().1];
    weft_fuzz::fuzz(&valid, |bytes| {
        _ = KeyShare::decode(bytes);
        _ = weft_threshold::Group::decode(bytes);
        _ = check_commitment(bytes);
    });
}
