//! Tests of extensions in the simulator, and of their life cycle in a real mesh.

mod causality;
mod channel;
mod feed;
mod lifecycle;
mod world;
mod writes;
