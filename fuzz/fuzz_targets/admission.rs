//! Runs [`partisan_fuzz::admission`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::admission(data));
