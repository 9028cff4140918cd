//! What the simulator does, and what it finds: one program of tests, since each more takes long to link.

mod addresses;
mod applications;
mod broadcast;
mod clients;
mod deliveries;
mod determinism;
mod explore;
mod faults;
mod forgetting;
mod hyparview_restarts;
mod joining;
mod membership;
mod planted;
mod planted_processes;
mod planted_protocol;
mod processes;
mod relay;
mod remote_children;
mod returning;
mod scamp;
mod servers;
mod set_back;
mod silence;
mod spans;
mod supervisors;
mod tree_check;
