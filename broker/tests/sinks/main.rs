//! Tests of the sinks against real servers.

mod direct;
mod http;
mod jetstream;
mod memcached;
mod recipes;
mod redis;
mod runner;
mod s3;
mod seaweedfs;
mod suite;
