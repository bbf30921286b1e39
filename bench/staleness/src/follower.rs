//! A peer that follows a trial's table, with the code that an agent runs for a `[[source]]`.

use anyhow::Result;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use weft::{Cache, Mesh};
use weft_store::source::{Mode, Source, Table};

use crate::database::{self, Database, execute};
use crate::marker;
use crate::system::{ClientConfig, NAMESPACE};

/// The scripts of all trials create the same schema, and [`Follower::settle`] pauses their standby.
static TURN: Mutex<()> = Mutex::const_new(());

pub(crate) struct Follower {
    mesh: Mesh,
    markers: Cache<i32>,
    table: database::Table,
    _task: JoinSet<()>,
}

impl Follower {
    pub(crate) async fn start(
        database: &Database,
        table: &database::Table,
        config: &ClientConfig,
    ) -> Result<Self> {
        let mapping = Table::new(&config.name, NAMESPACE, &["{id}"], &[])?;
        let source = Source::new(&database.primary_url, vec![mapping])?;
        let source = source.mode(Mode::Log).standby(&database.standby_url)?;
        {
            let _turn = TURN.lock().await;
            execute(&database.primary, source.install_script()).await?;
        }
        let mesh = config.join().await?;
        Ok(Self {
            mesh: mesh.clone(),
            markers: marker::cache(&mesh, NAMESPACE)?,
            table: table.clone(),
            _task: JoinSet::from_iter([async move { source.follow(&mesh).await }]),
        })
    }

    /// Waits for the repeat of the first flush, which could otherwise remove a stale value.
    pub(crate) async fn settle(&self) -> Result<()> {
        marker::catch_up(&self.table.primary, &self.table.name, &self.markers).await?;
        let _turn = TURN.lock().await;
        marker::wait_for_repeats(&self.table, &self.markers).await
    }

    /// Returns a consistency token that covers every commit so far.
    pub(crate) async fn token(&self) -> Result<String> {
        marker::catch_up(&self.table.primary, &self.table.name, &self.markers).await?;
        Ok(self.mesh.token().await?.to_string())
    }
}
