//! What a replica knows of the certificates of one owner's CA.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bftfs_certs::{Authority, Period, Subject};
use bftfs_net::Standing;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::types::{ClientId, ReplicaId, Seq};

use crate::support::{Dir, Node, dial, until};
use crate::{ALICE, BOB, R0, R1};

const HALF_A_DAY: u64 = 43_200;

/// Gives a member a certificate with so many days and seconds left.
fn renew(dir: &Dir, subject: &Subject, days: u64, seconds: u64) {
    let to = SystemTime::now() + Duration::from_secs(days * 86_400 + seconds);
    let period = Period { to, ..Period::days(1).unwrap() };
    Authority::load(dir.path(), "dev").unwrap().renew(dir.path(), "dev", subject, period).unwrap();
}

#[tokio::test]
async fn a_certificate_counts_until_its_key_is_revoked_or_replaced() {
    let dir = Dir::new(4);
    renew(&dir, &Subject::Replica(ReplicaId(1)), 40, HALF_A_DAY);
    renew(&dir, &Subject::Client("alice".into()), 3, HALF_A_DAY);
    renew(&dir, &Subject::Client("bob".into()), 20, HALF_A_DAY);
    let authority = Authority::load(dir.path(), "dev").unwrap();
    let stranger = dir.leaf(&authority, "stranger", Period::days(1).unwrap());
    let mut zero = Node::replica(&dir, 0);
    let others = [Node::replica(&dir, 1), Node::client(&dir, "alice"), Node::client(&dir, "bob")];
    zero.connected(&[R1, ALICE, BOB]).await;
    dial(&dir, &stranger, 0).await.unwrap_err();
    for other in others {
        other.links.close().await;
    }
    let (links, file) = (&zero.links, dir.file());
    until(|| links.connected().is_empty()).await;
    assert_eq!(links.certificate_days(), [(R1, 40), (ALICE, 3), (BOB, 20)].into());

    let (same, new) = (Some(file.clients[&ClientId(1)].key), Some(PublicKey([7; 32])));
    for (key, revoked, days) in [(same, false, Some(3)), (None, true, None), (new, false, None)] {
        links.set_standings([(ClientId(1), Standing { key, revoked })].into());
        assert_eq!(links.certificate_days().get(&ALICE).copied(), days);
    }
    let (mut members, one) = (Members::default(), file.replicas[1]);
    let former = Former { key: Some(one.key), until: Seq(1) };
    let key = Some(PublicKey([8; 32]));
    members.change(&Change { replica: ReplicaId(1), key, address: one.address, former });
    links.follow(&members);
    assert_eq!(links.certificate_days(), [(BOB, 20)].into());
}

#[tokio::test]
async fn a_client_shows_its_renewed_certificate_and_stays_connected() {
    let (dir, subject) = (Dir::new(1), Subject::Client("alice".into()));
    renew(&dir, &subject, 3, HALF_A_DAY);
    let (mut zero, mut alice) = (Node::replica(&dir, 0), Node::client(&dir, "alice"));
    zero.connected(&[ALICE]).await;
    alice.connected(&[R0]).await;
    renew(&dir, &subject, 99, HALF_A_DAY);
    until(|| zero.links.certificate_days() == BTreeMap::from([(ALICE, 99)])).await;
    assert!(alice.links.failures().is_empty() && alice.links.connected().contains(&R0));
}

#[tokio::test]
async fn the_renewal_of_a_dialled_replica_is_seen_when_its_next_day_begins() {
    let subject = Subject::Replica(ReplicaId(0));
    // On a busy machine, that day may begin before the first handshake.
    for seconds in [3, 9, 27] {
        let dir = Dir::new(2);
        renew(&dir, &subject, 10, seconds);
        let (_zero, mut one) = (Node::replica(&dir, 0), Node::replica(&dir, 1));
        one.connected(&[R0]).await;
        if one.links.certificate_days()[&R0] == 10 {
            renew(&dir, &subject, 99, HALF_A_DAY);
            return until(|| one.links.certificate_days() == BTreeMap::from([(R0, 99)])).await;
        }
    }
    panic!("no handshake was in time");
}
