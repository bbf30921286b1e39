//! Strong mode through the library's public API, in a standalone mesh and with real voters on
//! loopback.

mod cluster;
mod elections;
mod leases;
mod lifecycle;
mod locks;
mod outages;
mod values;
