//! Membership machines against each other in virtual time, and against bytes from anywhere.

mod mesh;
mod packets;
mod scenarios;
