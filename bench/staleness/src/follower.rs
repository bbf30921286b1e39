//! A peer that follows a trial's table, with the code that an agent runs for a `[[source]]`.

use anyhow::Result;
use sqlx::PgPool;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use weft::{Cache, Mesh};
use weft_store::source::{Source, Table};

use crate::database::{Database, execute};
use crate::marker;
use crate::system::{ClientConfig, NAMESPACE};

/// The scripts of all trials create the same schema, so they run in turn.
static INSTALLING: Mutex<()> = Mutex::const_new(());

pub(crate) struct Follower {
    mesh: Mesh,
    markers: Cache<()>,
    primary: PgPool,
    table: String,
    _task: JoinSet<()>,
}

impl Follower {
    pub(crate) async fn start(database: &Database, config: &ClientConfig) -> Result<Self> {
        let mapping = Table::new(&config.name, NAMESPACE, &["{id}"], &[])?;
        let source = Source::new(&database.primary_url, vec![mapping])?;
        {
            let _turn = INSTALLING.lock().await;
            execute(&database.primary, source.install_script()).await?;
        }
        let mesh = config.join().await?;
        Ok(Self {
            mesh: mesh.clone(),
            markers: mesh.cache_builder(NAMESPACE).build()?,
            primary: database.primary.clone(),
            table: config.name.clone(),
            _task: JoinSet::from_iter([async move { source.follow(&mesh).await }]),
        })
    }

    /// Returns a consistency token that covers every commit so far.
    pub(crate) async fn token(&self) -> Result<String> {
        marker::catch_up(&self.primary, &self.table, &self.markers).await?;
        Ok(self.mesh.token().await?.to_string())
    }
}
