use std::collections::BTreeSet;

use super::*;

fn key(name: &str) -> ObjectKey {
    MasterKey::new(&[7; 32]).object(name)
}

fn encrypt(key: &ObjectKey, plain: &[u8], random: &mut fastrand::Rng) -> Vec<u8> {
    let fill = |nonces: &mut [u8]| {
        random.fill(nonces);
        Ok::<_, !>(())
    };
    key.encrypt(plain, fill).unwrap()
}

/// The units of the plaintext that can be read.
fn readable(key: &ObjectKey, stored: &[u8], plain: &[u8]) -> Vec<usize> {
    let found = key.decrypt(0, stored);
    let is_readable = |&(index, unit): &(usize, &[u8])| {
        let at = index as u64 * UNIT;
        found.get(at..at + unit.len() as u64).inspect(|it| assert_eq!(it, unit)).is_some()
    };
    plain.chunks(UNIT_BYTES).enumerate().filter(is_readable).map(|(index, _)| index).collect()
}

#[test]
fn every_range_reads_back_from_its_own_units() {
    let (key, mut random) = (key("a"), fastrand::Rng::with_seed(1));
    for len in [0, 1, UNIT - 1, UNIT, UNIT + 1, 3 * UNIT, 3 * UNIT + 77] {
        let plain: Vec<u8> = (0..len).map(|_| random.u8(..)).collect();
        let stored = encrypt(&key, &plain, &mut random);
        assert_eq!((stored_len(len), plain_len(stored_len(len))), (stored.len() as u64, len));
        assert!(key.decrypt(0, &stored).is_intact());
        let part = |it: &Range<u64>| it.start.try_into().unwrap()..it.end.try_into().unwrap();
        for _ in 0..200 {
            let start = random.u64(0..=len);
            let range = start..random.u64(start..=len);
            let units = stored_range(&range, stored_len(len));
            assert!(units.end - units.start <= range.end - range.start + 2 * STORED_UNIT + 28);
            let found = key.decrypt(units.start, &stored[part(&units)]);
            assert_eq!(found.get(range.clone()).unwrap(), plain[part(&range)]);
            assert_eq!(found.get(range.start..len + 1), None);
        }
    }
}

/// Zeros are what a unit would be taken for, if its failure were overlooked.
#[test]
fn damage_costs_its_own_units_and_no_others() {
    let (key, mut random) = (key("a"), fastrand::Rng::with_seed(2));
    let plain = vec![0; 3 * UNIT_BYTES + 9];
    let stored = encrypt(&key, &plain, &mut random);
    for at in (0..stored.len()).step_by(5) {
        let mut flipped = stored.clone();
        flipped[at] ^= 1 << random.u8(0..8);
        let others = (0..4).filter(|&unit| unit != at / STORED_UNIT_BYTES);
        assert_eq!(readable(&key, &flipped, &plain), Vec::from_iter(others));
        assert_eq!(key.decrypt(0, &flipped).get(0..plain.len() as u64), None);
        let whole = Vec::from_iter(0..at / STORED_UNIT_BYTES);
        assert_eq!(readable(&key, &stored[..at], &plain), whole);
    }
    let mut swapped = stored.clone();
    swapped[..2 * STORED_UNIT_BYTES].rotate_left(STORED_UNIT_BYTES);
    assert_eq!(readable(&key, &swapped, &plain), [2, 3]);
}

#[test]
fn an_object_opens_only_with_its_name_and_its_secret() {
    let plain = vec![0; UNIT_BYTES + 1];
    let stored = encrypt(&key("a"), &plain, &mut fastrand::Rng::with_seed(3));
    assert_eq!(readable(&key("a"), &stored, &plain), [0, 1]);
    for other in [key("b"), MasterKey::new(&[8; 32]).object("a")] {
        assert_eq!(readable(&other, &stored, &plain), [0; 0]);
    }
}

#[test]
fn each_unit_of_each_attempt_has_a_nonce_of_its_own() {
    let (key, mut random) = (key("a"), fastrand::Rng::with_seed(4));
    let attempts = [(); 2].map(|()| encrypt(&key, &[0; 3 * UNIT_BYTES], &mut random));
    let units = attempts.iter().flat_map(|stored| stored.chunks(STORED_UNIT_BYTES));
    assert_eq!(units.map(|unit| &unit[..NONCE_LEN]).collect::<BTreeSet<_>>().len(), 8);
    assert_eq!(key.encrypt(b"text", |_| Err("no randomness")), Err("no randomness"));
}

/// Python's `cryptography`, and so OpenSSL, has made and decrypted the objects of the manual.
#[test]
fn the_vectors_of_the_manual_hold() {
    let manual = include_str!("../../../../docs/on-disk.md");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
    let count = |bytes: &mut [u8]| {
        bytes.iter_mut().zip(0..).for_each(|(byte, number)| *byte = number);
        Ok::<_, !>(())
    };
    let master = MasterKey::new(&std::array::from_fn(|n| n.try_into().unwrap()));
    let key = master.object("packs/a");
    let mut found = vec![master.derive("object", b"packs/a").to_vec()];
    found.push(key.encrypt(b"bftfs", count).unwrap());
    for len in [4102, 5000] {
        let stored = key.encrypt(&vec![b'a'; len], count).unwrap();
        found.push(ring::digest::digest(&ring::digest::SHA256, &stored).as_ref().to_vec());
    }
    for bytes in found {
        let line = format!(" {}\n", hex(&bytes).concat());
        assert!(manual.contains(&line), "{line}");
    }
}
