//! Delegations and logs, as the replicas see them. The tests with holders are the file client's.

mod lanes;
mod old_tree_overlaps;
mod old_trees;
mod rules;
mod setup;
mod together;
