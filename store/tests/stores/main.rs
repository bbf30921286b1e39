//! Integration tests of the stores and followers against real database servers.

mod adapters;
mod audit;
mod cluster;
mod demoted;
mod file;
mod follow_postgres;
mod follow_redis;
mod followers;
mod order;
mod outage;
mod redis_connect;
mod redis_errors;
mod redis_permissions;
mod refusals;
mod servers;
mod sql_errors;
mod sql_limits;
mod sql_tables;
mod suite;
mod tiers;
mod tls;
