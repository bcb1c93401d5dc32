//! Faults that the agreement once had. Each is put back into the scene that showed it, which passes
//! as a test of its own. With the fault it must fail, and for the reason that it once did.

use std::panic::catch_unwind;

use bftfs_proto::replica::Fault;
use bftfs_sim::scripted::FAULT;

use super::neighbours::revoked;
use super::{answers, decisions, members, own_requests, primary, reads, successors, vouching};

#[track_caller]
fn fails_with(fault: Fault, scene: fn(), reason: &str) {
    FAULT.set(Some(fault));
    let ended = catch_unwind(scene);
    FAULT.set(None);
    let panic = ended.expect_err("the scene passes with the fault");
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(text.contains(reason), "it fails for another reason: {text}");
}

#[test]
fn votes_below_the_view_stop_correct_replicas() {
    let scene = decisions::no_view_begins_with_another_batch_than_was_decided;
    fails_with(Fault::BelowView, scene, "correct replicas have stopped");
}

#[test]
fn an_epoch_without_its_certificate_never_begins() {
    let scene = members::an_epoch_begins_after_a_removal_if_the_proof_comes_first;
    fails_with(Fault::NoEpochBase, scene, "no answer");
}

#[test]
fn an_epoch_without_its_last_signature_never_ends() {
    let scene = members::the_last_signature_of_an_epoch_is_not_lost;
    fails_with(Fault::LoseSignature, scene, "no answer");
}

#[test]
fn a_buried_request_is_not_answered() {
    let scene = primary::a_request_in_a_batch_that_lost_is_still_served;
    fails_with(Fault::BuryRequests, scene, "no answer");
}

#[test]
fn the_highest_opening_leaves_a_successor_no_session() {
    let scene = successors::a_faulty_replica_leaves_its_successor_numbers_for_sessions;
    fails_with(Fault::AnyOpening, scene, "left: Some(R3)");
}

#[test]
fn a_revoked_client_lives_on_through_one_replica() {
    let scene = revoked::a_backup_does_not_keep_the_lock_of_a_revoked_client;
    fails_with(Fault::KeepRevoked, scene, "EAGAIN");
}

#[test]
fn a_batch_that_repeats_a_request_holds_up_its_answer() {
    let scene = primary::a_decided_request_is_answered_although_it_is_proposed_again;
    fails_with(Fault::OweRepeated, scene, "no answer");
}

#[test]
fn a_batch_that_repeats_an_opening_gives_an_undecided_answer() {
    let scene = answers::an_owed_answer_comes_from_the_decided_state;
    fails_with(Fault::OweRepeated, scene, "two accepted it, nobody prepared it");
}

#[test]
fn a_read_by_its_version_finds_what_was_never_made() {
    let scene = reads::a_read_depends_on_the_batch_that_returned_the_delegation;
    fails_with(Fault::ReadByVersion, scene, "never made");
}

#[test]
fn a_successor_that_answers_at_once_leaves_a_cache_stale() {
    let scene = members::a_successor_respects_the_promises_of_the_old_machine;
    fails_with(Fault::EarlySuccessor, scene, "mkdir had returned");
}

#[test]
fn a_report_that_only_the_primary_gets_is_never_ordered() {
    let scene = own_requests::a_primary_that_ignores_the_report_of_a_successor_is_replaced;
    fails_with(Fault::HideOwnRequests, scene, "left: Some(R3)");
}

#[test]
fn a_replica_that_reads_right_after_an_undo_misses_a_change() {
    let scene = vouching::a_replica_that_undid_an_answered_batch_completes_no_stale_read;
    fails_with(Fault::ForgetUndone, scene, "mkdir had returned");
}

#[test]
fn an_undecided_batch_does_not_make_up_for_an_undone_one() {
    let scene =
        vouching::a_replica_with_another_undecided_batch_in_its_place_completes_no_stale_read;
    fails_with(Fault::PassUndecided, scene, "mkdir had returned");
}

#[test]
fn a_promise_from_an_earlier_state_leaves_a_cache_stale() {
    for scene in [
        vouching::a_replica_that_executes_a_batch_again_promises_nothing_outdated,
        vouching::a_new_machine_promises_nothing_from_before_its_epoch,
    ] {
        fails_with(Fault::PromiseAny, scene, "from the cache: true");
    }
}

#[test]
fn a_lease_that_ends_without_a_recall_leaves_a_cache_stale() {
    let scene = vouching::an_operation_that_changes_many_promised_objects_ends_no_promise_silently;
    fails_with(Fault::EndLease, scene, "from the cache: true");
}
