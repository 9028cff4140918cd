//! Runs [`partisan_fuzz::discovery`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::discovery(data));
