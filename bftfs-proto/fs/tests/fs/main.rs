//! Tests of the file service through its interface: encoded calls and outcomes.

mod acl;
mod approvals;
mod behind;
mod caching;
mod capacity;
mod classes;
mod contents;
mod damage;
mod document;
mod guard;
mod harness;
mod keeping;
mod level;
mod limbo;
mod locks;
mod long;
mod model;
mod names;
mod pieces;
mod ranges;
mod replicas;
mod rights;
mod rules;
mod temporary;
mod work;
mod xattr;
