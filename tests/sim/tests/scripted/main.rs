//! Scripted runs: real replicas, clients and file service, with the limits of a real cluster, on
//! virtual time. A script says what the network and one faulty replica do. There are no seeds.
//!
//! Tests whose names begin with `control_` run a script without its decisive step.

mod absent_names;
mod admin;
mod answers;
mod barriers;
mod bodies;
mod bursts;
mod catch_up;
mod chains;
mod clients;
mod cold;
mod cold_holders;
mod cold_reads;
mod cold_twin;
mod custodies;
mod dates;
mod decisions;
mod deposing;
mod drip;
mod dropped_logs;
mod early_repeats;
#[cfg(feature = "faults")]
mod faults;
#[cfg(feature = "faults")]
mod findings;
mod foresight;
mod framing;
mod generations;
mod held_back;
mod hiding;
mod keys;
mod laggards;
mod left_out;
mod leftovers;
mod levels;
mod liar;
mod load;
mod long_answers;
mod lost_blocks;
mod lost_in_transfers;
mod members;
mod neighbours;
mod newcomers;
mod next_keys;
mod nudges;
mod old_delays;
mod one_backup;
mod openings;
mod own_changes;
mod own_lookups;
mod own_requests;
mod pages;
mod periods;
mod primary;
mod promises;
mod reads;
mod recalls;
mod records;
mod refusals;
mod reports;
mod slow_reads;
mod slow_transfers;
mod stalling;
mod stranded;
mod successors;
mod twins;
mod undone;
mod upgrades;
mod vouching;
