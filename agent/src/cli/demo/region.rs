//! The second region of `weft demo --dashboard`: one peer inside the demo's own process.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context as _;
use weft::{Gateway, Key, Mesh};

use super::workload::{self, Load};
use crate::http::Admin;

/// The region that the dashboard shows.
pub(super) const HOME: &str = "eu";
const REMOTE: &str = "us";
/// The remote peer shares a thread with the dashboard, so it gets only this fraction of the rate.
const RATE_DIVISOR: u32 = 10;

/// Starts the remote peer, links the peer of `admin` to it, and runs its workload.
pub(super) async fn run(admin: &Admin, cluster: &str, load: Load) -> anyhow::Result<Infallible> {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let remote = Mesh::builder(cluster).name("us-1").region(REMOTE).separate_regions();
    let remote = remote.bind(loopback).start().await?;
    let mut key = [0; 32];
    getrandom::fill(&mut key).expect("the operating system provides random numbers");
    let gateway = |mesh: &Mesh, other: &str| {
        Gateway::builder(mesh).carry(["products"]).link(other, Key::from_bytes(key))
    };
    let listener = gateway(&remote, HOME).listen(loopback).start().await?;
    let addr = listener.addr().context("the remote gateway has no address")?;
    admin.set_gateway(gateway(admin.mesh(), REMOTE).dial(REMOTE, addr.to_string()).start().await?);
    workload::run(&remote, Load { rate: load.rate.div_ceil(RATE_DIVISOR), ..load }, 0).await
}
