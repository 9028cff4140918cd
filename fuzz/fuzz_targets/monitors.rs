//! Runs [`partisan_fuzz::monitors`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::monitors(data));
