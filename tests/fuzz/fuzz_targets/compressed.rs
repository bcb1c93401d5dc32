//! See `bftfs_fuzz::compressed`.
#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| bftfs_fuzz::compressed::run(data));
