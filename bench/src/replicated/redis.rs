//! Maximum write throughput of Redis with replicas, for comparison with replicated namespaces.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use super::workload::{BATCH_WRITERS, OTHER_REPLICAS, batch_len, key, sample};
use crate::redis_client::{self, Client};
use crate::server::Server;

/// Time allowed for the replicas to connect, and later to catch up.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Encoded commands that are sent before their responses are read.
struct Pipeline {
    bytes: Vec<u8>,
    commands: usize,
}

/// Writes `values` to new servers and verifies the replicas. Returns the writes per second,
/// measured until all replicas have them.
pub(super) fn writes_per_second(values: &[Vec<u8>]) -> anyhow::Result<f64> {
    let directory = tempfile::tempdir()?;
    let start = || redis_client::start_server(directory.path());
    let primary = start()?;
    let replicas = (0..OTHER_REPLICAS).map(|_| start()).collect::<anyhow::Result<Vec<_>>>()?;
    let port = primary.address.port().to_string();
    for replica in &replicas {
        Client::connect(replica)?.request(&[b"REPLICAOF", b"127.0.0.1", port.as_bytes()])?;
    }
    let pipelines = encode_pipelines(values);
    let mut control = Client::connect(&primary)?;
    let clients = (0..BATCH_WRITERS).map(|_| Client::connect(&primary));
    let clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
    wait_for_replicas(&mut control)?;
    let started_at = Instant::now();
    thread::scope(|scope| {
        let mut writers = Vec::new();
        for (index, client) in clients.into_iter().enumerate() {
            let share = pipelines.iter().skip(index).step_by(BATCH_WRITERS);
            writers.push(scope.spawn(move || write(client, share)));
        }
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().map_err(|_| anyhow!("a Redis writer panicked"))?)
    })?;
    wait_for_replicas(&mut control)?;
    let seconds = started_at.elapsed().as_secs_f64();
    replicas.iter().try_for_each(|replica| verify(replica, values))?;
    Ok(values.len() as f64 / seconds)
}

/// Encodes all commands in advance, so that the client takes little CPU time from the servers.
fn encode_pipelines(values: &[Vec<u8>]) -> Vec<Pipeline> {
    let mut numbers = 0..;
    let pipeline = |batch: &[Vec<u8>]| {
        let mut bytes = Vec::new();
        for (value, number) in batch.iter().zip(&mut numbers) {
            redis_client::encode(&mut bytes, &[b"SET", &key(number), value]);
        }
        Pipeline { bytes, commands: batch.len() }
    };
    values.chunks(batch_len(values)).map(pipeline).collect()
}

fn write<'a>(
    mut client: Client,
    pipelines: impl Iterator<Item = &'a Pipeline>,
) -> anyhow::Result<()> {
    for pipeline in pipelines {
        client.send(&pipeline.bytes)?;
        for _ in 0..pipeline.commands {
            client.read_line()?;
        }
    }
    Ok(())
}

/// Waits until every replica has all writes so far. `WAIT` covers only what precedes the last write
/// of its own connection, so this writes a marker key first.
fn wait_for_replicas(client: &mut Client) -> anyhow::Result<()> {
    let (count, deadline) = (OTHER_REPLICAS.to_string(), Instant::now() + REPLICATION_TIMEOUT);
    loop {
        client.request(&[b"SET", b"mark", b"1"])?;
        if client.request(&[b"WAIT", count.as_bytes(), b"1000"])? == format!(":{count}") {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "the Redis replicas did not catch up within {REPLICATION_TIMEOUT:?}"
        );
    }
}

fn verify(replica: &Server, values: &[Vec<u8>]) -> anyhow::Result<()> {
    let mut client = Client::connect(replica)?;
    // The marker is one more key.
    let expected = (values.len() + 1).to_string();
    let found = client.request(&[b"DBSIZE"])?.trim_start_matches(':');
    ensure!(found == expected, "a Redis replica has {found} keys instead of {expected}");
    for (number, value) in sample(values) {
        ensure!(client.get(&key(number))? == *value, "value {number} differs on a Redis replica");
    }
    Ok(())
}
