//! Membership tests: simulated meshes in virtual time, and encoding and decoding of packets.

mod departures;
mod mass_failure;
mod mesh;
mod packets;
mod scenarios;
