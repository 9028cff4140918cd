//! Tests of the whole system, which no single crate can run alone.

#[macro_use]
mod scenarios;

mod broadcast;
mod calls;
mod connections;
mod conservation;
mod corpora;
mod drivers;
mod endpoint;
mod examples;
mod fingerprints;
mod guide;
mod house_rules;
mod interfaces;
mod manual;
mod membership;
mod messaging;
mod monitors;
mod otp;
mod papers;
mod processes;
mod released;
mod servers;
mod streams;
mod vectors;
