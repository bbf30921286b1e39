//! No data that release `fc357ba` cannot read is written by or through one of its agents.

use weft::sim::PeerAt;

use super::cluster::{Cluster, Settings};
use super::one_server::check;
use super::seconds;
use super::storage::start_released;
use super::value::Value::Integer;
use crate::bugs::Bug;

/// Returns an agent that has run `writes`, and a released one that has joined since.
fn join_after(writes: &[&str], settings: Settings) -> (Cluster, [PeerAt; 2]) {
    let mut cluster = Cluster::new(1, 1, settings.clone());
    let upgraded = cluster.agents()[0];
    cluster.pipeline(upgraded, writes);
    let released = start_released(&mut cluster);
    cluster.settings = settings;
    cluster.run_until("the agent has joined", |cluster| cluster.is_settled());
    cluster.run_for(seconds(1));
    (cluster, [upgraded, released])
}

fn leave_alone(cluster: &mut Cluster, upgraded: PeerAt) {
    cluster.run_for(seconds(1));
    cluster.crash(upgraded);
    cluster.run_until("the released agent leads", |cluster| cluster.is_settled());
}

#[test]
fn released_agent_executes_no_write_while_a_stream_exists() {
    let stream_survives = |settings| {
        let (mut cluster, [upgraded, released]) = join_after(&["XADD s * f v"], settings);
        cluster.call(upgraded, "CONFIG SET min-replicas-to-write 0");
        leave_alone(&mut cluster, upgraded);
        cluster.call(released, "SET s v");
        let upgraded = cluster.start(0);
        cluster.converge().unwrap();
        let is_intact = cluster.call(upgraded, "XLEN s") == Integer(1);
        let leads = cluster.leaders() == [upgraded];
        assert_eq!(cluster.call(released, "INCR n"), Integer(1));
        cluster.call(upgraded, "DEL s");
        leave_alone(&mut cluster, upgraded);
        assert_eq!(cluster.call(released, "INCR n"), Integer(2), "a rollback can complete");
        is_intact && leads
    };
    check(stream_survives, Bug::TrustsReleased);
}

#[test]
fn client_of_a_released_agent_writes_only_keys_that_it_can_read() {
    let member = format!("SADD set {}", "m".repeat(40_000));
    let writes = ["XADD s * f v", "SETRANGE large 1100000 x", &member, "SADD small a"];
    let (mut cluster, [upgraded, released]) = join_after(&writes, Settings::default());
    for command in ["SET large v", "DEL set", "RENAME small s", "EXPIRE s 0", "FLUSHDB", "FLUSHALL"]
    {
        let reply = format!("{:?}", cluster.call(released, command));
        assert!(reply.contains("agent-1-1 runs an earlier release"), "{command}: {reply}");
    }
    let replies = cluster.pipeline(released, &["SADD small b", "SELECT 1", "FLUSHDB"]);
    assert_eq!(replies, [Integer(1), "OK".into(), "OK".into()]);
    assert_eq!(cluster.call(upgraded, "DEL s large set small"), Integer(4));
}
