//! Runs [`partisan_fuzz::endpoint`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::endpoint(data));
