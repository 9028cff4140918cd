//! Runs [`partisan_fuzz::partial_view`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::partial_view(data));
