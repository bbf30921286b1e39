//! Integration tests of the stores and followers against real database servers.

/// Defines the tests `$check::mysql` and `$check::mariadb`, which call `$check` with their `Kind`.
macro_rules! on_mysql_and_mariadb {
    ($check:ident) => {
        mod $check {
            #[tokio::test(flavor = "multi_thread")]
            async fn mysql() {
                super::$check($crate::servers::Kind::MySql).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn mariadb() {
                super::$check($crate::servers::Kind::MariaDb).await;
            }
        }
    };
}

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
