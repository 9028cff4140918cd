//! Runs [`partisan_fuzz::tls`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::tls(data));
