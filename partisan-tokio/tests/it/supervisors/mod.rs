//! Supervisors and their children, over real TCP.

mod remote_children;
mod task_children;
