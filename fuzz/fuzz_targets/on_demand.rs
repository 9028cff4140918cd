//! Runs [`partisan_fuzz::on_demand`] under libFuzzer.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| partisan_fuzz::on_demand(data));
