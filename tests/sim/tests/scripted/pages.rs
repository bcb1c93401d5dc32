//! Pages on demand.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::level::LEVEL;
use bftfs_proto::replica::Loaded;
use bftfs_proto::{Digest, Tree};
use bftfs_sim::scripted::*;
use bftfs_state::Part;
use bftfs_state_memory::GaveUp;

/// An idle cluster after a checkpoint. Replica 1 keeps no page in memory.
fn with_many_pages(level: u32) -> Net {
    let mut net = Net::at_level(4, level);
    net.hosts[1].blocks.set_page_budget(Some(0));
    net.restart(1, key(1));
    let mount = net.mount(1);
    for number in 0..100 {
        net.call(mount, mkdir(ROOT, &format!("{number:0200}"))).unwrap();
    }
    net.order_to(mount, net.cluster.checkpoint_interval);
    net
}

fn last_page(tree: &Tree) -> Digest {
    let page = |part| if let Part::Page(page) = part { Some(page.digest) } else { None };
    tree.snapshot().parts().filter_map(page).last().unwrap()
}

#[test]
fn from_level_3_on_a_start_knows_the_memory_without_the_pages() {
    for level in [2, 3] {
        let net = with_many_pages(level);
        let Server { replica, blocks, .. } = &net.hosts[1];
        let (root, _) = replica.stable_certificate().unwrap();
        let open = || Some(Loaded::open(root, &(blocks.clone() as _)).ok()?.service.memory());
        assert_eq!(open(), Some(net.hosts[0].replica.tree().memory()));
        blocks.damage(last_page(replica.tree()));
        assert_eq!(open().is_some(), level == 3);
    }
}

#[test]
fn a_replica_that_gave_up_fetches_its_page_from_an_idle_cluster() {
    let mut net = with_many_pages(LEVEL);
    let page = last_page(net.hosts[1].replica.tree());
    net.call(0, Operation::Getattr { ino: ROOT }).unwrap();
    net.hosts[1].blocks.damage(page);
    let keys = |net: &Net| net.hosts[1].replica.tree().prefix(&[]).count() as u64;
    assert!(catch_unwind(AssertUnwindSafe(|| keys(&net))).unwrap_err().is::<GaveUp>());
    net.hosts[1].records.retain(|record| record.seq().is_none());
    net.restart_without_state(1, key(1));
    assert!(net.until(5 * SECOND, |net| net.hosts[1].transfers == 1));
    assert_eq!(keys(&net), net.hosts[0].replica.tree().len());
}
