//! Tests of the simulator, and of the core in it. One program, because each would compile the core
//! again.

mod byzantine;
// Too slow without optimisation, so it runs with the controls.
#[cfg(feature = "faults")]
mod caches;
#[cfg(feature = "faults")]
mod controls;
mod custody;
mod diaries;
mod handles;
mod history;
mod honest;
mod mixed;
mod new_files;
mod search;
mod storage;
mod timed;
