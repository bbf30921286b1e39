//! Strong mode through the library's public API, in a standalone mesh, with real voters on
//! loopback and in virtual time.

mod cluster;
mod elections;
mod leases;
mod lifecycle;
mod locks;
mod outages;
mod test_kit;
mod values;
mod virtual_time;
