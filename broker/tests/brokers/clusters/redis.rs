//! A Redis Cluster of three primaries with a replica each.

use std::process::Command;

use super::{Cluster, Nodes};
use crate::deployment::{Deployment, PASSWORD};

pub(super) struct RedisCluster {
    /// The first three start as the primaries.
    pub(super) nodes: Nodes,
}

fn replication(node: &Deployment) -> String {
    node.query(&["INFO", "replication"])
}

pub(super) fn is_primary(node: &Deployment) -> bool {
    replication(node).contains("role:master")
}

impl RedisCluster {
    /// Starts a cluster whose user `weft` has only the permissions in `rule`.
    pub(super) async fn start(rule: &str) -> Self {
        let arguments = format!(
            "--masterauth {PASSWORD} --repl-diskless-sync-delay 0 --repl-ping-replica-period 1 \
             --user weft on >{PASSWORD} resetchannels {rule}"
        );
        let arguments = Vec::from_iter(arguments.split_whitespace());
        let all = Vec::from_iter((0..6).map(|_| Deployment::redis_node(&arguments)));
        let mut create = Command::new("redis-cli");
        create.args(["-a", PASSWORD, "--cluster", "create"]);
        create.args(all.iter().map(|node| node.server.addr().to_string()));
        let output = create.args(["--cluster-replicas", "1", "--cluster-yes"]).output();
        let output = output.expect("redis-cli is installed");
        assert!(output.status.success(), "{output:?}");
        let cluster = Self { nodes: Nodes { all, failed: None } };
        cluster.wait_until_complete().await;
        cluster
    }

    pub(super) fn url(&self, scheme: &str, first: usize) -> String {
        format!("{scheme}://weft:{PASSWORD}@{}", self.nodes.hosts(first))
    }

    /// Returns the index of the primary that owns `key`. The other nodes reply with a redirection.
    pub(super) fn owner(&self, key: &str) -> usize {
        let is_owner = |node: &Deployment| node.try_query::<bool>(&["EXISTS", key]).is_ok();
        self.nodes.all.iter().position(is_owner).expect("a node owns the key")
    }

    /// Returns the replica that follows, or last followed, the primary at `index`.
    pub(super) fn replica(&self, index: usize) -> Option<&Deployment> {
        let line = format!("master_port:{}\r", self.nodes.all[index].server.addr().port());
        self.nodes.live().find(|node| replication(node).contains(&line))
    }

    /// Disconnects the replica of the primary at `index`, so that its promotion loses the writes
    /// that the primary acknowledges from now on.
    pub(super) fn stop_replication(&self, index: usize) {
        let primary = &self.nodes.all[index];
        primary.query::<()>(&["ACL", "SETUSER", "default", "-psync", "-sync"]);
        assert_eq!(primary.query::<u8>(&["CLIENT", "KILL", "TYPE", "replica"]), 1);
    }
}

impl Cluster for RedisCluster {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn has_replaced(&self, index: usize) -> bool {
        self.replica(index).is_none() && self.nodes.live().filter(|it| is_primary(it)).count() == 3
    }

    async fn is_complete(&self) -> bool {
        let is_member = |node: &Deployment| {
            let members: String = node.query(&["CLUSTER", "NODES"]);
            let state: String = node.query(&["CLUSTER", "INFO"]);
            members.matches("slave").count() == 3
                && !members.contains("fail")
                && state.contains("cluster_state:ok")
        };
        let is_linked = |node: &&Deployment| replication(node).contains("master_link_status:up");
        self.nodes.live().all(is_member) && self.nodes.live().filter(is_linked).count() == 3
    }
}
