//! A node works inside any host program, whatever its runtimes, signals and name servers.

mod blocking_pool;
#[cfg(feature = "http")]
mod http;
#[cfg(all(target_os = "linux", feature = "dns"))]
mod name_servers;
mod runtimes;
#[cfg(target_os = "linux")]
mod signals;
#[cfg(target_os = "linux")]
mod stalled_disk;
