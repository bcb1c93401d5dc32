//! Faults that are put back, and that the simulator finds rarely or never. Each scene runs without
//! its fault and with it. It asserts that it reaches the rule, and returns whether all went well.

mod beliefs;
mod caches;
mod choices;
mod disks;
mod epochs;
mod reads;
mod requests;
mod signers;
mod transfers;
mod undo;
mod views;

use bftfs_proto::replica::Fault;
use bftfs_sim::scripted::{FAULT, Net};

/// Runs a scene on four replicas, twice: it must go well without the fault, and wrong with it.
#[track_caller]
pub(crate) fn put_back(fault: Fault, goes_well: impl Fn(&mut Net) -> bool) {
    for fault in [None, Some(fault)] {
        FAULT.set(fault);
        let net = &mut Net::new(4);
        let went_well = goes_well(net);
        FAULT.set(None);
        assert_eq!(went_well, fault.is_none(), "went well with {fault:?}?{}", net.summary());
    }
}
