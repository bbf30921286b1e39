//! Caches over stores, with the servers that they are made for.

#[path = "stores/cluster.rs"]
mod cluster;
#[path = "stores/file.rs"]
mod file;
#[path = "stores/follow.rs"]
mod follow;
#[path = "stores/follow_redis.rs"]
mod follow_redis;
#[path = "stores/followers.rs"]
mod followers;
#[path = "stores/outage.rs"]
mod outage;
mod ports;
#[path = "stores/proxy.rs"]
mod proxy;
#[path = "stores/servers.rs"]
mod servers;
#[path = "stores/suite.rs"]
mod suite;
