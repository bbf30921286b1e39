//! Each lasting refusal of an agent appears in every view with its remedy, and clears after the
//! repair. The simulators check how soon.

use std::path::Path;

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::resp::{connect, query, run, wait_for_leader};
use crate::agents::{Agent, AgentSpec};
use crate::diagnosis::Diagnosis;
use crate::support::{TIMEOUT, loopback_agent, weft_at};

/// Sends a request, and returns the error.
type Request = fn(&Agent) -> Option<String>;

/// The agents of one case. The first is the one that refuses.
struct Fleet {
    agents: Vec<Agent>,
    directory: tempfile::TempDir,
    /// Connections that occupy the agent.
    held: Vec<Box<dyn Send>>,
}

impl Fleet {
    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Takes flags of the form `--flag=VALUE`, in which `DIR` is the agent's directory.
    fn start(&mut self, name: &str, flags: &str) {
        let cluster = self.path().file_name().expect("a directory").display();
        let spec = loopback_agent(name).with("--cluster", cluster);
        let spec =
            self.agents.first().into_iter().fold(spec, |it, seed| it.with("--seed", seed.mesh()));
        let directory = self.path().join(name).display().to_string();
        let add = |spec: AgentSpec, (flag, value): (&str, &str)| {
            spec.with(flag, value.replace("DIR", &directory))
        };
        let spec = flags.split(' ').filter_map(|flag| flag.split_once('=')).fold(spec, add);
        self.agents.push(Agent::start(spec));
    }

    fn stop_last(&mut self) {
        self.agents.pop().expect("an agent").terminate(TIMEOUT);
    }

    fn start_redis(&mut self, name: &str, flags: &str) {
        self.start(name, &format!("--resp=127.0.0.1:0 {flags}"));
        wait_for_leader(&self.agents);
    }

    fn redis(&self, command: &str) {
        run::<()>(&mut connect(&self.agents[0]), command);
    }
}

fn redis(agent: &Agent, commands: &[&str]) -> Option<String> {
    let addr = agent.status().ok()?["resp"]["listen"][0].as_str()?.to_owned();
    let result = redis::Client::open(format!("redis://{addr}")).and_then(|client| {
        let mut connection = client.get_connection()?;
        commands.iter().try_for_each(|command| query(&mut connection, command))
    });
    result.err().map(|error| format!("{:?} {error}", error.code()))
}

fn set_value(agent: &Agent, key: &str) -> Option<String> {
    let body = json!({"namespace": "carts", "key": key, "value": "x".repeat(100_000)});
    agent.request("POST", "/v1/values/set", &body.to_string()).err().map(|error| error.to_string())
}

/// Returns the findings of `/health`, `doctor`, `top` and the document that the dashboard shows.
fn views(agent: &Agent) -> [Vec<Value>; 4] {
    let list = |value: &Value| value["findings"].as_array().cloned().unwrap_or_default();
    let parse = |text: String| list(&serde_json::from_str(&text).unwrap_or_default());
    [
        list(&agent.health()),
        Diagnosis::of(agent).checks().flat_map(list).collect(),
        parse(weft_at(agent.http(), &["top", "--output", "json"]).1),
        parse(agent.get("/v1/fleet").unwrap_or_default()),
    ]
}

fn check(
    (code, status, remedy): (&str, &str, &str),
    provoke: fn(&mut Fleet),
    (request, error): (Request, &str),
    repair: fn(&mut Fleet),
) {
    let directory = tempfile::tempdir().expect("a directory");
    let mut fleet = Fleet { agents: Vec::new(), directory, held: Vec::new() };
    provoke(&mut fleet);
    let names = |findings: &Vec<Value>| {
        findings.iter().any(|it| it["code"] == code && it["remedy"].to_string().contains(remedy))
    };
    let agent = &fleet.agents[0];
    wait_until("the request is refused, and every view says why", 2 * TIMEOUT, || {
        request(agent).is_some_and(|text| text.contains(error))
            && views(agent).iter().all(names)
            && agent.health()["status"] == status
    });
    let level = if status == "unhealthy" { "critical" } else { "warning" };
    assert!(agent.metric(&format!("weft_findings{{code=\"{code}\",level=\"{level}\"}}")).is_ok());
    repair(&mut fleet);
    let agent = &fleet.agents[0];
    wait_until("the request succeeds, and no view has the finding", 2 * TIMEOUT, || {
        request(agent).is_none()
            && !views(agent).iter().any(names)
            && agent.health()["status"] == "healthy"
    });
}

macro_rules! cases {
    ($($(#[$attribute:meta])* $code:ident: $status:literal, $remedy:literal, $($step:expr),+;)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $code() {
            check((stringify!($code), $status, $remedy), $($step),+);
        }
    )*};
}

const REDIS_SET: Request = |agent| redis(agent, &["SELECT 1", "SET k v"]);
const HTTP_SET: Request = |agent| set_value(agent, "new");
const SNAPSHOTS: &str = "--replicated=carts --replicated-dir=DIR";
#[cfg(feature = "strong")]
const VOTERS: &str = "--voters=a,b,c --strong-dir=DIR";

cases! {
    redis_full: "unhealthy", "raise --resp-maxmemory",
        |fleet| {
            fleet.start_redis("a", "--resp-maxmemory=1MB");
            fleet.redis("SETRANGE large 1100000 x");
        },
        (REDIS_SET, "OOM"),
        |fleet| fleet.redis("DEL large");
    redis_no_replicas: "unhealthy", "lower --resp-min-replicas",
        |fleet| fleet.start_redis("a", "--resp-min-replicas=1"),
        (REDIS_SET, "NOREPLICAS"),
        |fleet| fleet.start_redis("b", "--resp-min-replicas=1");
    redis_stale: "unhealthy", "restore or forget",
        |fleet| {
            for name in ["a", "b"] {
                fleet.start_redis(name, "--resp-max-staleness=3s --horizon=strict");
            }
            fleet.agents[1].pause();
        },
        (|agent| redis(agent, &["GET k"]), "STALE"),
        |fleet| fleet.agents[1].resume();
    redis_max_clients: "unhealthy", "raise --resp-max-clients",
        |fleet| {
            fleet.start_redis("a", "--resp-max-clients=2");
            fleet.held.push(Box::new([(); 2].map(|()| connect(&fleet.agents[0]))));
        },
        (REDIS_SET, ""),
        |fleet| fleet.held.clear();
    redis_database_refused: "unhealthy", "the same --resp-database",
        |fleet| {
            fleet.start_redis("a", "");
            fleet.start_redis("b", "--resp-database=1=other");
            fleet.agents.reverse();
        },
        (REDIS_SET, "another namespace"),
        |fleet| {
            // The seed must restart: an agent with no peers is degraded ten seconds after start.
            fleet.stop_last();
            fleet.start_redis("a", "--resp-database=1=other");
        };
    not_ready: "unhealthy", "check seeds",
        |fleet| fleet.start("a", "--resp=127.0.0.1:0 --min-members=2"),
        (REDIS_SET, "LOADING"),
        |fleet| fleet.start("b", "");
    #[cfg(feature = "strong")]
    redis_no_voters: "unhealthy", "--voters",
        |fleet| fleet.start_redis("a", "--resp-strong-databases=1"),
        (REDIS_SET, "no voter"),
        |fleet| fleet.start("b", "--voters=b --strong-dir=DIR");
    #[cfg(feature = "strong")]
    strong_unavailable: "unhealthy", "start or reconnect",
        |fleet| {
            ["a", "b", "c"].into_iter().for_each(|name| fleet.start(name, VOTERS));
            super::strong::wait_until_healthy(&fleet.agents[0]);
            (0..2).for_each(|_| fleet.stop_last());
        },
        (
            |agent| {
                let read = agent.get("/v1/strong/values?namespace=n&key=k&timeout_ms=1000");
                read.err().map(|error| error.to_string())
            },
            "no majority",
        ),
        |fleet| ["b", "c"].into_iter().for_each(|name| fleet.start(name, VOTERS));
    replica_full: "unhealthy", "--replicated-limit",
        |fleet| {
            fleet.start("a", "--replicated=carts --replicated-limit=1MB");
            crate::support::wait_for_agreement(&fleet.agents);
            assert!((0..11).any(|key| set_value(&fleet.agents[0], &key.to_string()).is_some()));
        },
        (HTTP_SET, "507"),
        |fleet| {
            let (code, ..) = weft_at(fleet.agents[0].http(), &["delete", "-n", "carts", "0", "1"]);
            assert_eq!(code, 0);
        };
    replica_unavailable: "unhealthy", "raise the limit",
        |fleet| {
            fleet.start("a", "--replicated=carts");
            crate::support::wait_for_agreement(&fleet.agents);
            fleet.start("b", "--replicated=carts --replicated-limit=1MB");
            fleet.agents.reverse();
        },
        (HTTP_SET, "503"),
        |fleet| {
            fleet.agents.remove(0).terminate(TIMEOUT);
            fleet.start("b", "--replicated=carts");
            fleet.agents.reverse();
        };
    snapshot_unreadable: "unhealthy", "move it away",
        |fleet| {
            std::fs::create_dir(fleet.path().join("a")).unwrap();
            std::fs::write(fleet.path().join("a/carts.held"), "other text").unwrap();
            fleet.start("a", SNAPSHOTS);
        },
        (HTTP_SET, "503"),
        |fleet| {
            fleet.stop_last();
            std::fs::remove_file(fleet.path().join("a/carts.held")).unwrap();
            fleet.start("a", SNAPSHOTS);
        };
    requests_refused: "degraded", "close one",
        |fleet| {
            fleet.start("a", "");
            let watches = [(); 32].map(|()| fleet.agents[0].stream("/v1/watch", "").unwrap());
            fleet.held.push(Box::new(watches));
        },
        (
            |agent| agent.request("HEAD", "/v1/watch", "").err().map(|error| error.to_string()),
            "503",
        ),
        |fleet| fleet.held.clear();
}
