//! The simulator itself: its faults, its determinism, and how it finds and reports a failure.

mod determinism;
mod dial_reports;
mod disk_faults;
mod faults;
mod load_spikes;
mod progress;
mod regions;
mod reports;
mod service_faults;
mod surviving_tasks;
mod sweeps;
