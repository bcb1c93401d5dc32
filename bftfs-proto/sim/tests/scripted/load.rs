//! A correct primary stays, however busy it is.

use bftfs_fs::{Operation, ROOT};

use super::net::End::Machine;
use super::net::*;

/// A mount keeps 64 writes under way that fill a batch each, and links between replicas take 5 ms.
/// After the first checkpoint, the batches in flight are spread evenly.
#[test]
fn a_pipeline_is_full_although_its_last_batch_is_on_its_way() {
    let net = &mut Net::new(4);
    net.cluster.batch_bytes = 1024;
    net.hosts.clear();
    (0..4).for_each(|id| _ = net.start(id, key(id), Vec::new()));
    let writer = net.mount(1);
    net.run(2 * SECOND);
    net.rule(|packet| match (packet.from, packet.to) {
        (Machine(_), Machine(_)) => Fate::Delay(5 * MILLI),
        _ => Fate::Pass,
    });
    let data = vec![0; 1024].into();
    let write = Operation::Write { ino: ROOT, offset: 0, append: false, data };
    let mut tickets = [None; 64];
    for _ in 0..600 {
        for ticket in &mut tickets {
            if ticket.is_none_or(|ticket| net.outcomes.contains_key(&ticket)) {
                *ticket = Some(net.submit(writer, write.clone()));
            }
        }
        net.run(2 * MILLI);
    }
    let suspicions = net.hosts.iter().map(|host| host.replica.status().suspicions.len());
    assert_eq!(suspicions.sum::<usize>(), 0, "{}", net.summary());
}
