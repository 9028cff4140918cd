//! Runs [`partisan_fuzz::stored_state`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::stored_state(data));
