//! `weft audit` and its routes, against agents and peers that embed the library.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use serde_json::{Value, json};
use weft::cache::Digest;
use weft::inspect::{AuditOptions, AuditReport};
use weft::{Cache, Gateway, Key, Load, Mesh, MeshBuilder};
use weft_test_support::wait_until;

use super::{eventually, peer, start, start_cluster, wait_for_status};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent, loopback_mesh, wait_for_agreement, weft};

/// An agent without caches, and the services `a`, `b` and `c`.
async fn fleet() -> (Agent, Vec<Mesh>) {
    let agent = Agent::start(loopback_agent("agent").with("--cluster", "audit"));
    let mut meshes = Vec::new();
    for name in ["a", "b", "c"] {
        meshes.push(start(peer("audit", name).seed(agent.mesh().to_string())).await);
    }
    for mesh in &meshes {
        wait_for_status(mesh, "the fleet forms", |status| {
            status.members_alive == 4 && status.joined && status.horizon.age.is_some()
        })
        .await;
    }
    eventually("the agent sees the fleet", || agent.alive() == 4).await;
    (agent, meshes)
}

fn digest(value: &u64, digest: &mut Digest) {
    digest.update(value.to_le_bytes());
}

fn open(mesh: &Mesh, namespace: &str) -> Cache<u64> {
    mesh.cache_builder(namespace).audit("v1", digest).build().expect("valid settings")
}

fn audit(agent: &Agent, args: &[&str]) -> Output {
    weft(&[&["audit", "--agent", &agent.http().to_string()], args].concat())
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn result(output: &Output) -> Value {
    let document = serde_json::from_slice::<Value>(&output.stdout);
    document.unwrap_or_else(|_| panic!("{output:?}"))["audit"].take()
}

/// Writes and reloads 50 keys on all peers, with a correct invalidation for every change.
async fn load(caches: Vec<Cache<u64>>, is_running: Arc<AtomicBool>) -> u64 {
    let mut version = 0;
    while is_running.load(Relaxed) {
        version += 1;
        let key = format!("hot:{}", version % 50);
        let write = caches[version as usize % 3].begin_write(&key).await.expect("mesh is running");
        // The other peers load the new value at different times, or still have the old one.
        caches[(version / 3) as usize % 3].reserve(&key).fill(version);
        tokio::time::sleep(Duration::from_millis(2)).await;
        write.insert(version);
    }
    version
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_full_finds_100_of_100_corruptions_and_none_under_healthy_load() {
    let (agent, meshes) = fleet().await;
    let caches: Vec<_> = meshes.iter().map(|mesh| open(mesh, "users")).collect();
    for cache in &caches {
        (0..3_000).for_each(|key| assert!(cache.reserve(key.to_string()).fill(key)));
    }
    let is_running = Arc::new(AtomicBool::new(true));
    let writes = tokio::spawn(load(caches.clone(), Arc::clone(&is_running)));
    let args = ["--full", "--recheck", "200ms,1s,3s", "--output", "json"];

    let healthy = audit(&agent, &args);
    assert_eq!(result(&healthy)["outcome"], "consistent", "{healthy:?}");
    assert_eq!(healthy.status.code(), Some(0));
    assert!(result(&healthy)["namespaces"][0]["compared"].as_u64().unwrap() >= 3_000);

    let corrupted: BTreeSet<String> = (0..100).map(|key| (key * 29).to_string()).collect();
    for key in &corrupted {
        // A concurrent invalidation of another key can reject a fill.
        wait_until("the fill is stored", TIMEOUT, || caches[1].reserve(key).fill(u64::MAX));
    }
    let output = audit(&agent, &args);
    is_running.store(false, Relaxed);
    assert!(writes.await.unwrap() > 50);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("Running: "), "{output:?}");
    let found = result(&output);
    let mismatches = found["mismatches"].as_array().unwrap();
    let keys = mismatches.iter().map(|mismatch| mismatch["key"].as_str().unwrap().to_owned());
    assert_eq!(keys.collect::<BTreeSet<_>>(), corrupted, "{found}");
    assert!(mismatches.iter().all(|it| it["groups"] == json!([["a", "c"], ["b"]])), "{found}");
    assert_eq!(Vec::from_iter(caches.iter().map(|cache| cache.stats().violations)), [0, 100, 0]);
    assert_eq!(result(&audit(&agent, &["--last", "--output", "json"])), found);
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_prints_unusual_keys_as_text_with_remedies_that_work() {
    let (agent, meshes) = fleet().await;
    let caches: Vec<_> = meshes.iter().map(|mesh| open(mesh, "-it's,$x")).collect();
    let keys: [&[u8]; 5] =
        [b"--all", b"a b'; exit 7", "\u{1b}[2J\u{202e}\n".as_bytes(), b"\xff%s\0", b""];
    for (value, cache) in [0, 0, 1].into_iter().zip(&caches) {
        keys.iter().for_each(|key| assert!(cache.reserve(key).fill(value)));
        assert!(cache.reserve("intact").fill(0));
    }
    let text = stdout(&audit(&agent, &["--recheck", "100ms"]));
    assert!(text.contains("MISMATCH -it's,$x \"--all\": a, b versus c\n"), "{text}");
    assert!(text.contains(" 0xff257300: ") && !text.contains(['\u{1b}', '\u{202e}']), "{text}");
    assert!(text.ends_with("Mismatch: peers disagree on 5 of 6 keys\n"), "{text}");

    for remedy in text.lines().filter_map(|line| line.strip_prefix("  ")) {
        let script = format!("weft() {{ \"$0\" \"$@\"; }}; {remedy}");
        let mut bash = Command::new("bash");
        bash.args(["-c", &script, WEFT]).env("WEFT_AGENT", agent.http().to_string());
        let output = bash.output().unwrap();
        assert!(output.status.success(), "{remedy}: {output:?}");
    }
    eventually("only the intact key remains", || caches.iter().all(|it| it.scan("").count() == 1))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_survives_digest_functions_that_panic_block_or_differ() {
    let (agent, meshes) = fleet().await;
    let (gate, threads) = (Arc::new(RwLock::new(())), Arc::new(Mutex::new(BTreeSet::new())));
    let (blocked, seen) = (Arc::clone(&gate), Arc::clone(&threads));
    let blocks = move |_: &u64, _: &mut Digest| {
        seen.lock().unwrap().insert(std::thread::current().name().unwrap().to_owned());
        drop(blocked.read());
    };
    let odd = |namespace| meshes[2].cache_builder::<u64>(namespace);
    let mut caches = vec![
        odd("differs").audit("v2", |_, _| {}).build().unwrap(),
        odd("lacks").build().unwrap(),
        odd("panics").audit("v1", |_, _| panic!("in a digest function")).build().unwrap(),
        odd("stalls").audit("v1", blocks).build().unwrap(),
    ];
    for namespace in ["differs", "lacks", "panics", "stalls"] {
        caches.extend(meshes[..2].iter().map(|mesh| open(mesh, namespace)));
    }
    caches.iter().for_each(|cache| assert!(cache.reserve("key").fill(1)));

    let text = {
        let _closed = gate.write().unwrap();
        agent.request("POST", "/v1/audit", "{}").unwrap();
        wait_until("the function blocks", TIMEOUT, || !threads.lock().unwrap().is_empty());
        let second = agent.request("POST", "/v1/audit", "{}").unwrap_err().to_string();
        assert!(second.contains("409") && second.contains("weft audit --last"), "{second}");
        agent.invalidate("stalls", &["key"]).unwrap();
        wait_until("the invalidation is applied", TIMEOUT, || caches[3].get("key").is_none());
        stdout(&audit(&agent, &["--last"]))
    };
    for expected in [
        "differs: another digest function or codec on c",
        "lacks: no digest function on c",
        "panics: the scan of c is incomplete: its digest function panicked",
        "stalls: the scan of c is incomplete: a digest function there is too slow or blocked",
        "Inconclusive: no mismatch in ",
    ] {
        assert!(text.contains(expected), "{expected}: {text}");
    }
    assert_eq!(*threads.lock().unwrap(), BTreeSet::from(["weft-audit".to_owned()]));
    assert_eq!(caches[2].get("key"), Some(1));
}

/// Starts the peers `a` and `b`, whose loading caches disagree about one key.
async fn disagreeing(
    configure: impl Fn(MeshBuilder) -> MeshBuilder,
) -> ([Mesh; 2], Vec<impl Sized>) {
    let meshes = start_cluster(["a", "b"].map(|name| configure(peer("audit", name)))).await;
    let mut caches = Vec::new();
    for (value, mesh) in (0..).zip(&meshes) {
        let loader = move |_: Load<u64>| async move { Ok::<u64, std::io::Error>(value) };
        let cache = mesh
            .cache_builder("users")
            .loader(loader)
            .audit("v1", digest)
            .build()
            .expect("valid settings");
        cache.fetch("ann").await.expect("the loader succeeds");
        caches.push(cache);
    }
    (meshes, caches)
}

async fn audit_at_once(mesh: &Mesh) -> AuditReport {
    let mut options = AuditOptions::default();
    options.rechecks = vec![Duration::ZERO];
    mesh.inspector().audit(options, |_| {}).await.expect("valid options")
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_of_a_loading_cache_counts_a_tie_on_both_peers() {
    let (meshes, _caches) = disagreeing(|builder| builder).await;
    assert_eq!(audit_at_once(&meshes[0]).await.mismatches[0].groups, [["a"], ["b"]]);
    assert_eq!(meshes.map(|mesh| mesh.metrics().coherence_violations()), [1, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_of_a_region_is_undecided_without_a_gateway_or_its_link() {
    let (meshes, _caches) = disagreeing(|builder| builder.region("eu").separate_regions()).await;
    let assert_undecided = async |reason| {
        let report = audit_at_once(&meshes[0]).await;
        assert_eq!(report.mismatches, []);
        assert!(report.undecided[0].reason.as_ref().unwrap().contains(reason), "{report:?}");
    };
    assert_undecided("no gateway answered").await;
    let gateway = Gateway::builder(&meshes[1]).carry(["users"]).listen(([127, 0, 0, 1], 0).into());
    let _gateway = gateway.link("us", Key::from_bytes([7; 32])).start().await.unwrap();
    assert_undecided("from region us").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_compares_entries_that_the_staleness_bound_hides() {
    let meshes = start_cluster([peer("audit", "a"), peer("audit", "b")]).await;
    let mut caches = Vec::new();
    // Only the first peer lists the key, because a scan omits hidden entries.
    let bounds = [Duration::from_secs(3_600), Duration::from_millis(50)];
    for ((value, mesh), bound) in (0..).zip(&meshes).zip(bounds) {
        let builder = mesh.cache_builder("users").max_staleness(bound);
        let cache = builder.audit("v1", digest).build().unwrap();
        eventually("the fill is stored", || cache.reserve("ann").fill(value)).await;
        caches.push(cache);
    }
    eventually("the bound hides an entry", || caches[1].get("ann").is_none()).await;
    let report = audit_at_once(&meshes[0]).await;
    assert_eq!(report.mismatches.len(), 1, "{report:?}");
}

#[test]
fn audit_compares_the_replicas_of_plain_agents_and_names_a_silent_one() {
    let spec = |name| loopback_agent(name).with("--replicated", "carts");
    let first = Agent::start(spec("a"));
    let [b, c] = ["b", "c"].map(|name| Agent::start(spec(name).with("--seed", first.mesh())));
    let agents = [first, b, c];
    wait_for_agreement(&agents);
    for key in 0..20 {
        let body = json!({ "namespace": "carts", "key": key.to_string(), "value": "secret" });
        agents[key % 3].request("POST", "/v1/values/set", &body.to_string()).unwrap();
    }
    wait_until("all values are compared", TIMEOUT, || {
        let output = audit(&agents[0], &[]);
        output.status.success() && stdout(&output).ends_with("no mismatch in 20 keys\n")
    });

    agents[2].pause();
    let output = audit(&agents[0], &[]);
    let text = stdout(&output);
    assert_eq!(output.status.code(), Some(1));
    assert!(text.contains("peer c is silent") && text.ends_with("; 1 peer silent\n"), "{text}");

    wait_until("c is forgotten", TIMEOUT, || {
        weft(&["forget", "c", "--agent", &agents[0].http().to_string()]).status.success()
    });
    wait_until("c is left out", TIMEOUT, || audit(&agents[0], &[]).status.success());
}

#[test]
fn audit_fails_if_nothing_can_be_audited_and_rejects_invalid_options() {
    let agents = loopback_mesh(&["a", "b"]);
    for (args, expected) in [
        (&["--last"][..], "has run no audit"),
        (&[], "Inconclusive: no namespace can be audited"),
        (&["-n", "usres"], "usres: no peer that answered has it open"),
    ] {
        let output = audit(&agents[0], args);
        assert!(stdout(&output).contains(expected), "{output:?}");
        assert_eq!(output.status.code(), Some(1));
    }
    for args in [["--recheck", "10s,1s"], ["--recheck", "1h"], ["--sample", "0"], ["--rate", "1"]] {
        assert_eq!(audit(&agents[0], &args).status.code(), Some(2), "{args:?}");
    }
    for body in [r#"{"recheck_ms":[]}"#, r#"{"full":true,"sample":1}"#, r#"{"namespaces":[""]}"#] {
        let error = agents[0].request("POST", "/v1/audit", body).unwrap_err().to_string();
        assert!(error.contains(": 400: "), "{error}");
    }
    assert!(agents[0].get_unauthenticated("/v1/audit").unwrap_err().to_string().contains("401"));
}
