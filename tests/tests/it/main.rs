//! Tests of the whole system, which no single crate can run alone.

mod corpora;
mod demers;
mod drivers;
mod endpoint;
mod examples;
mod golden;
mod guide;
mod house_rules;
mod interfaces;
mod overlay;
mod papers;
mod released;
mod scenarios;
mod streams;
mod vectors;
