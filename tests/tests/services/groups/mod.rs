//! Process groups: their members, and the messages to them.

mod age;
mod any_member;
mod client_server;
mod endpoints;
mod followers;
mod pauses;
mod pools;
mod repair;
mod slow_links;
mod slow_receivers;
