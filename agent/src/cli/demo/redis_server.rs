//! A Redis server of `weft demo --dashboard`, and a client that caches sessions in it.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::try_join_all;
use redis::{AsyncConnectionConfig, Client, RedisResult};
use tokio::time::sleep;
use weft::{Mesh, Raw};
use weft_demo::KeyStream;
use weft_resp::{Config, DATABASES, Eviction, Listen, Listener, Server};

use super::workload::Load;
use crate::cli::sidecar;
use crate::http::Admin;

/// Small, so that the sessions fill a visible share of it.
const MEMORY_BYTES_MAX: usize = 4 << 20;
const SESSIONS: u32 = 2_000;
const SESSION_BYTES: usize = 1_000;
const SESSION_TTL_SECONDS: u64 = 60;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(20);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

pub(super) struct RedisServer(Arc<Server>);

impl RedisServer {
    /// Listens on a free loopback port. The fleet view lists the server while `admin` exists.
    pub(super) fn start(admin: &mut Admin) -> anyhow::Result<Self> {
        let listener = Listener::bind(&Listen::Tcp((Ipv4Addr::LOCALHOST, 0).into()))?;
        let mut config = Config::default();
        config.max_memory = Some(MEMORY_BYTES_MAX);
        config.eviction = Eviction::AllKeysLru;
        let server = Arc::new(Server::start(admin.mesh(), config, vec![listener])?);
        let reported = Arc::clone(&server);
        admin.set_resp(move || sidecar::status(&reported));
        Ok(Self(server))
    }

    pub(super) fn url(&self) -> String {
        format!("redis://{}", self.0.addrs()[0])
    }

    /// Loads the databases and runs the client of the peer with this number.
    pub(super) async fn run(
        &self,
        mesh: &Mesh,
        load: Load,
        number: usize,
    ) -> anyhow::Result<Infallible> {
        let open = |index| mesh.replicated(&format!("redis{index}"), Raw).open();
        let databases = try_join_all((0..DATABASES).map(open)).await?;
        let databases = databases.try_into().expect("invariant: one replica per database");
        ensure!(self.0.open(databases).await, "the Redis server stopped while loading");
        let client = Client::open(self.url())?;
        let mut keys = KeyStream::zipf(SESSIONS, load.zipf, load.seed(number))?;
        loop {
            // Writes fail from the kill of a leader until the next one takes over.
            look_up_sessions(&client, &mut keys).await.ok();
            sleep(RECONNECT_DELAY).await;
        }
    }
}

async fn look_up_sessions(client: &Client, keys: &mut KeyStream) -> RedisResult<Infallible> {
    // The server has its own timeout.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
    loop {
        let key = format!("session:{}", keys.next_key());
        let session: Option<String> =
            redis::cmd("GET").arg(&key).query_async(&mut connection).await?;
        if session.is_none() {
            let mut set = redis::cmd("SETEX");
            set.arg(&key).arg(SESSION_TTL_SECONDS).arg("x".repeat(SESSION_BYTES));
            set.exec_async(&mut connection).await?;
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}
