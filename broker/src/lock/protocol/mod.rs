//! The client side of a lock, independent of servers and threads so that it runs in virtual time.

mod client;
mod clock;
#[cfg(any(test, feature = "nats"))]
pub(super) mod compare_and_set;
mod link;
mod server;

pub(super) use self::client::{Client, Request, Timing};
pub(super) use self::clock::Clock;
pub(super) use self::server::{Claim, Server};

#[cfg(test)]
mod sim;
