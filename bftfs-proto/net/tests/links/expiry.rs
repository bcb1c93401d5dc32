//! What a replica knows of the certificates of one owner's CA.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, SystemTime};

use bftfs_certs::{Authority, Period, Subject};
use bftfs_net::{Event, Links, Standing};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::engine::To;
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Principal, ReplicaId, Seq};

use crate::support::{Dir, Node, dial, files, next, until};
use crate::{ALICE, BOB, R0, R1};

const HALF_A_DAY: u64 = 43_200;

/// Gives a member a certificate with so many days and seconds left.
fn renew(dir: &Dir, subject: &Subject, days: u64, seconds: u64) {
    let to = SystemTime::now() + Duration::from_secs(days * 86_400 + seconds);
    let period = Period { to, ..Period::days(1).unwrap() };
    Authority::load(dir.path(), "dev").unwrap().renew(dir.path(), "dev", subject, period).unwrap();
}

/// Asserts that a message passes each way, and that nothing has happened to the link before.
async fn is_undisturbed(zero: &mut Node, other: &mut Node, who: Principal) {
    other.links.send(To::One(R0), &Message::AskMembers(0));
    zero.links.send(To::One(who), &Message::AskMembers(0));
    for event in [next(zero).await, next(other).await] {
        assert!(matches!(event, Event::Message(..)), "{event:?}");
    }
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
    is_undisturbed(&mut zero, &mut alice, ALICE).await;
}

#[tokio::test]
async fn a_replica_shows_its_renewed_certificate_and_stays_connected() {
    let (dir, subject) = (Dir::new(2), Subject::Replica(ReplicaId(1)));
    renew(&dir, &subject, 3, HALF_A_DAY);
    let (mut zero, mut one) = (Node::replica(&dir, 0), Node::replica(&dir, 1));
    zero.connected(&[R1]).await;
    one.connected(&[R0]).await;
    renew(&dir, &subject, 99, HALF_A_DAY);
    until(|| zero.links.certificate_days() == BTreeMap::from([(R1, 99)])).await;
    is_undisturbed(&mut zero, &mut one, R1).await;
}

#[tokio::test]
async fn a_self_signed_certificate_has_dates_and_is_replaced_like_any_other() {
    let (dir, subject) = (Dir::new(1), Subject::Client("alice".into()));
    let (certificate, key) = files(dir.path(), &subject);
    let proper = fs::read(&certificate).unwrap();
    let sign = |until_year| {
        let pair = rcgen::KeyPair::from_pem(&fs::read_to_string(&key).unwrap()).unwrap();
        let mut params = rcgen::CertificateParams::new([subject.dns_name()]).unwrap();
        params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
        fs::write(&certificate, params.self_signed(&pair).unwrap().pem()).unwrap();
        dir.identity(&subject)
    };
    let expired = sign(2001);
    assert!(expired.days_left() < Some(0), "{:?}", expired.days_left());
    let refused = Links::client(&dir.file(), &expired).map(drop).unwrap_err();
    assert!(refused.to_string().contains("renew it"), "{refused}");

    let mut zero = Node::replica(&dir, 0);
    let (links, _, _events) = Links::client(&dir.file(), &sign(2300)).unwrap();
    until(|| !links.failures().is_empty()).await;
    fs::write(&certificate, proper).unwrap();
    zero.connected(&[ALICE]).await;
}

#[tokio::test]
async fn the_renewal_of_a_dialled_replica_is_seen_when_its_next_day_begins() {
    let subject = Subject::Replica(ReplicaId(0));
    // On a busy machine, that day may begin before the first handshake.
    for seconds in [3, 9, 27] {
        let dir = Dir::new(2);
        renew(&dir, &subject, 10, seconds);
        let (mut zero, mut one) = (Node::replica(&dir, 0), Node::replica(&dir, 1));
        zero.connected(&[R1]).await;
        one.connected(&[R0]).await;
        if one.links.certificate_days()[&R0] == 10 {
            renew(&dir, &subject, 99, HALF_A_DAY);
            until(|| one.links.certificate_days() == BTreeMap::from([(R0, 99)])).await;
            return is_undisturbed(&mut zero, &mut one, R1).await;
        }
    }
    panic!("no handshake was in time");
}
