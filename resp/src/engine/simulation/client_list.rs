//! `CLIENT LIST` shows the connections of all agents, and their IDs work on any agent.

use weft::sim::PeerAt;

use super::cluster::{Cluster, ConnectionId, Settings};
use super::guarantees::three_agents;
use super::one_server::check;
use super::value::Value::{Integer, Null};
use super::{millis, seconds};
use crate::bugs::Bug;

/// Opens a named connection that waits for a job, and returns it with its ID.
fn worker(cluster: &mut Cluster, agent: PeerAt, name: &str) -> (ConnectionId, i64) {
    let connection = cluster.connect(agent);
    for command in ["CLIENT ID", &format!("CLIENT SETNAME {name}"), "BLPOP jobs 0"] {
        cluster.send(connection, command);
    }
    let [id, _] = [(); 2].map(|()| cluster.reply(connection));
    cluster.run_for(millis(50));
    (connection, id.number())
}

/// Returns the names in a list, sorted and concatenated.
fn names(cluster: &mut Cluster, agent: PeerAt, command: &str) -> String {
    let replies = cluster.pipeline(agent, &[command, "PING"]);
    assert_eq!(replies[1], "PONG".into());
    let fields = replies[0].text().split(' ');
    let mut names = Vec::from_iter(fields.filter_map(|field| field.strip_prefix("name=")));
    names.sort_unstable();
    names.concat()
}

#[test]
fn every_agent_lists_the_workers_of_all() {
    let lists_all = |settings| {
        let (mut cluster, agents) = three_agents(settings);
        let ids = [0, 1, 2].map(|at| worker(&mut cluster, agents[at], &at.to_string()).1);
        agents.into_iter().all(|agent| {
            ["", " TYPE pubsub", &format!(" ID {} {}", ids[0], ids[2])]
                .map(|filter| names(&mut cluster, agent, &format!("CLIENT LIST{filter}")))
                == ["012", "", "02"]
        })
    };
    check(lists_all, Bug::EndsSurveysEarly);
}

#[test]
fn id_names_the_same_connection_on_every_agent() {
    let (mut cluster, [here, there, _]) = three_agents(Settings::default());
    let [(local, _), (remote, id)] = [here, there].map(|agent| worker(&mut cluster, agent, "w"));
    assert_eq!(cluster.call(here, &format!("CLIENT UNBLOCK {id}")), Integer(1));
    assert_eq!([local, remote].map(|it| cluster.receive(it)), [None, Some(Null)]);
    assert_eq!(cluster.call(here, "CLIENT KILL TYPE normal"), Integer(1));
    assert!(cluster.is_closed(local) && !cluster.is_closed(remote));
    assert_eq!(cluster.call(here, &format!("CLIENT KILL ID {id}")), Integer(1));
    assert!(cluster.is_closed(remote));
}

#[test]
fn list_does_not_wait_long_for_a_stalled_agent() {
    let (mut cluster, [here, there, stalled]) = three_agents(Settings::default());
    cluster.converge().unwrap();
    worker(&mut cluster, there, "a");
    let (_, id) = worker(&mut cluster, stalled, "b");
    let start = cluster.now();
    assert_eq!(names(&mut cluster, here, "CLIENT LIST"), "ab");
    assert!(cluster.now() < start + millis(100));
    let replies = cluster.pipeline(here, &["MULTI", "CLIENT LIST", "ECHO x", "EXEC"]);
    assert_eq!(replies[3].items()[1], "x".into());
    cluster.stall(stalled, seconds(30));
    assert_eq!(names(&mut cluster, here, "CLIENT LIST"), "a");
    assert!(cluster.call(here, &format!("CLIENT KILL ID {id}")).is_error("ERR the agent"));
    assert!(cluster.now() < start + seconds(5));
}
