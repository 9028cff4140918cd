//! Runs [`partisan_fuzz::calls`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::calls(data));
