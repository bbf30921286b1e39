//! Caches over stores, with the servers that they are made for.

#[path = "stores/adapters.rs"]
mod adapters;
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
#[path = "stores/order.rs"]
mod order;
#[path = "stores/outage.rs"]
mod outage;
mod ports;
#[path = "stores/proxy.rs"]
mod proxy;
#[path = "stores/redis_connect.rs"]
mod redis_connect;
#[path = "stores/redis_errors.rs"]
mod redis_errors;
#[path = "stores/servers.rs"]
mod servers;
#[path = "stores/sql_errors.rs"]
mod sql_errors;
#[path = "stores/sql_limits.rs"]
mod sql_limits;
#[path = "stores/sql_tables.rs"]
mod sql_tables;
#[path = "stores/suite.rs"]
mod suite;
#[path = "stores/tls.rs"]
mod tls;
