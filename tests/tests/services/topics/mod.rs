//! Topics: what subscribers receive, and when publishers wait.

mod limits;
mod on_demand;
mod relays;
mod slow_receivers;
