//! Topics: what subscribers receive, and when publishers wait.

mod limits;
mod on_demand;
mod slow_receivers;
