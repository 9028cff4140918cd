//! Runs [`partisan_fuzz::overlay`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::overlay(data));
