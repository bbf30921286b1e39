//! The faults. To add one, write its steps and list it in [`FAULTS`].
//!
//! Each step waits for the previous one to take effect, so every row meets the fault at the worst
//! moment, in every system. A fault returns once its writes are visible to loads.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::{Instant, sleep, sleep_until};

use crate::system::System;
use crate::trial::Trial;

const WEFT: &[System] = &[System::Rust, System::Python, System::Node, System::Source];

pub(crate) struct Fault {
    pub(crate) name: &'static str,
    /// The systems in which a stale value fails the benchmark.
    pub(crate) covered_by: &'static [System],
    /// Whether it lasts for [`Trial::fault_duration`], in a database of the trial's own.
    pub(crate) is_lasting: bool,
    pub(crate) inject: fn(&mut Trial) -> LocalBoxFuture<'_, Result<()>>,
}

pub(crate) const FAULTS: &[Fault] = &[
    Fault {
        name: "Racing loads",
        covered_by: WEFT,
        is_lasting: false,
        inject: |trial| Box::pin(racing_loads(trial)),
    },
    Fault {
        name: "Cancelled write",
        covered_by: WEFT,
        is_lasting: false,
        inject: |trial| Box::pin(cancelled_write(trial)),
    },
    Fault {
        name: "Lagging standby",
        covered_by: WEFT,
        is_lasting: false,
        inject: |trial| Box::pin(lagging_standby(trial)),
    },
    Fault {
        name: "Killed writer",
        covered_by: WEFT,
        is_lasting: false,
        inject: |trial| Box::pin(killed_writer(trial)),
    },
    Fault {
        name: "Dropped connection",
        covered_by: WEFT,
        is_lasting: false,
        inject: |trial| Box::pin(dropped_connection(trial)),
    },
    Fault {
        name: "Write that bypasses the application",
        covered_by: &[System::Source],
        is_lasting: false,
        inject: |trial| Box::pin(bypassing_write(trial)),
    },
    Fault {
        name: "Database outage",
        covered_by: WEFT,
        is_lasting: true,
        inject: |trial| Box::pin(outage(trial)),
    },
    Fault {
        name: "Database stall",
        covered_by: WEFT,
        is_lasting: true,
        inject: |trial| Box::pin(stall(trial)),
    },
];

/// Needs an agent in the mesh.
pub(crate) const SOLE_ACKNOWLEDGER: Fault = Fault {
    name: "Killed writer, one acknowledger",
    covered_by: WEFT,
    is_lasting: false,
    inject: |trial| Box::pin(sole_acknowledger(trial)),
};

/// Loads read the old rows, and return only after the invalidations have arrived.
async fn racing_loads(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.unchanged_rows()).await?;
    let held = trial.table.hold_loads().await;
    let write = async {
        trial.table.wait_for_held_loads(trial.copies()).await?;
        trial.writer.write().await?;
        trial.catch_up().await?;
        drop(held);
        Ok(())
    };
    tokio::try_join!(trial.read(trial.table.changed_rows()), write)?;
    Ok(())
}

/// Requests are cancelled while their `UPDATE`s wait for row locks. PostgreSQL commits them later.
async fn cancelled_write(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    let locks = trial.table.lock_rows().await?;
    let writes = trial.writer.begin();
    trial.table.wait_for_blocked_updates().await?;
    trial.writer.request("cancel", "").await?;
    ensure!(join_all(writes).await.iter().all(Result::is_err), "a write was not cancelled");
    trial.reload().await?;
    locks.rollback().await?;
    trial.table.wait_for_commits().await
}

/// Readers reload from a standby that has not applied the writes yet.
async fn lagging_standby(trial: &mut Trial) -> Result<()> {
    trial.table.read_from_standby().await?;
    trial.warm(trial.table.rows()).await?;
    // On a busy machine, the standby's own delay could end before the reloads.
    trial.table.pause_standby().await?;
    trial.writer.write().await?;
    trial.reload().await?;
    trial.table.resume_standby().await?;
    trial.table.wait_for_commits().await
}

/// The writer gets SIGKILL after its commits. Readers reload just before those, so invalidating
/// ahead of the commit is not enough.
async fn killed_writer(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    let locks = trial.table.lock_rows().await?;
    trial.writer.process.hang_after_commits();
    let _writes = trial.writer.begin();
    trial.table.wait_for_blocked_updates().await?;
    trial.reload().await?;
    locks.rollback().await?;
    trial.table.wait_for_commits().await?;
    trial.writer.process.kill()
}

/// As [`killed_writer`], but readers can obtain the intents only from the agent.
async fn sole_acknowledger(trial: &mut Trial) -> Result<()> {
    trial.network.disconnect_readers();
    killed_writer(trial).await
}

/// The rows change without a call to any cache, as in a migration or `psql`.
async fn bypassing_write(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    trial.table.update_directly().await
}

/// Readers lose their connections to Redis, or their links to the writer, while it writes.
async fn dropped_connection(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    trial.network.disconnect_readers();
    trial.writer.write().await?;
    trial.drain_writer().await?;
    trial.network.reconnect_readers();
    // Without the token, which would tell Weft's readers what they missed.
    trial.catch_up_to(None).await
}

/// The database refuses connections. The writer retries before each round of reads, and succeeds
/// once the outage is over.
async fn outage(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    trial.table.refuse_connections().await?;
    let start = Instant::now();
    // Rounds never overlap, so a busy machine does not let them share their failing loads.
    for second in 1..=trial.fault_duration.as_secs() {
        trial.writer.write_in_vain().await?;
        trial.catch_up_with_writer().await?;
        trial.attempt_reads().await;
        sleep_until(start + Duration::from_secs(second)).await;
    }
    trial.count_failed_reads();
    trial.table.accept_connections().await?;
    trial.writer.write().await?;
    trial.catch_up().await
}

/// Just after the writes, a lock on the table blocks every load, as a migration does.
async fn stall(trial: &mut Trial) -> Result<()> {
    trial.warm(trial.table.rows()).await?;
    trial.writer.write().await?;
    trial.catch_up().await?;
    let lock = trial.table.lock().await?;
    // Like the requests of a service, reads keep arriving while earlier ones wait.
    let rounds = (0..trial.fault_duration.as_secs()).map(async |second| {
        sleep(Duration::from_secs(second)).await;
        trial.attempt_reads().await;
    });
    let unlock = async {
        sleep(trial.fault_duration).await;
        trial.count_failed_reads();
        lock.rollback().await
    };
    Ok(tokio::join!(join_all(rounds), unlock).1?)
}
