//! Regions that are separate meshes, connected by gateways.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use weft::watch::RecordKind;
use weft::{Gateway, Mesh, Stage, WatchEvent, WatchFilter};
use weft_test_support::wait_until;

use self::setup::*;
use super::{TIMEOUT, eventually, peer, start, start_cluster};
use crate::agents::{Agent, POLL_INTERVAL};
use crate::support::{WEFT, loopback_agent, new_key_file, weft};

mod causal;
#[path = "../../../../../tests/mesh/regions/setup.rs"]
mod setup;
mod statistics;

#[tokio::test]
async fn invalidations_cross_regions_and_survive_gateway_failover() {
    let (eu, us) = (region("eu").await, region("us").await);
    assert_eq!(eu.meshes[0].members().len(), 3, "each region is a separate mesh");
    let mut us_gateways = vec![
        listening_gateway(&us.meshes[0], "eu").await,
        listening_gateway(&us.meshes[1], "eu").await,
    ];
    let mut eu_gateways = vec![
        dialing_gateway(&eu.meshes[0], "us", &us_gateways).await,
        dialing_gateway(&eu.meshes[1], "us", &us_gateways).await,
    ];
    wait_for_import(&eu_gateways.iter().collect::<Vec<_>>()).await;
    wait_for_import(&us_gateways.iter().collect::<Vec<_>>()).await;
    // A link starts with a flush, because earlier history is unknown.
    eventually("both sides have done the initial flush", || {
        let cleared =
            |gateways: &[Gateway]| gateways.iter().any(|gateway| gateway.status().cleared > 0);
        cleared(&eu_gateways) && cleared(&us_gateways)
    })
    .await;
    let mut watch = us.meshes[2].watch(WatchFilter::namespace("users")).await;
    assert_propagates(&eu, &us, 1).await;
    assert_propagates(&us, &eu, 2).await;
    let Some(WatchEvent::Applied(applied)) = watch.next().await else { panic!("a record") };
    assert_eq!(applied.kind, RecordKind::Key);

    // Namespaces that no gateway forwards stay local.
    assert!(us.local.reserve("k").fill(1));
    eu.local.invalidate("k").await.expect("published");
    // So do invalidations that target other regions.
    assert!(us.users.reserve("k").fill(1));
    eu.users.invalidate("k").only_regions([""; 0]).await.expect("published");
    eu.users.invalidate("k").only_regions(["ap"]).await.expect("published");
    assert_propagates(&eu, &us, 3).await;
    assert_eq!((us.local.get("k"), us.users.get("k")), (Some(1), Some(1)));
    eu.users.invalidate("k").only_regions(["ap", "us"]).await.expect("published");
    eventually("the targeted region applies it", || us.users.get("k").is_none()).await;

    // Each side in turn loses its importer while records are published. The next gateway resumes
    // from the same position, so unchanged keys stay cached.
    for side in [&eu, &us] {
        assert!(side.users.reserve("kept").fill(1));
    }
    for round in 0..2_u64 {
        let importing = |gateways: &[Gateway]| {
            gateways.iter().position(|gateway| gateway.status().regions[0].imports)
        };
        let (side, name) =
            if round == 0 { (&mut eu_gateways, "eu") } else { (&mut us_gateways, "us") };
        let first = importing(side).unwrap_or_default();
        drop(side.remove(first));
        let keys = || (0..20).map(|key| 100 * (round + 1) + key);
        for key in keys() {
            assert!(us.users.reserve(key.to_le_bytes()).fill(key));
            assert!(eu.users.reserve((key + 50).to_le_bytes()).fill(key));
            eu.users.invalidate(key.to_le_bytes()).await.expect("published");
            us.users.invalidate((key + 50).to_le_bytes()).await.expect("published");
        }
        eventually(&format!("invalidations arrive after {name} lost a gateway"), || {
            keys().all(|key| {
                us.users.get(key.to_le_bytes()).is_none()
                    && eu.users.get((key + 50).to_le_bytes()).is_none()
            })
        })
        .await;
        assert_eq!([&eu, &us].map(|side| side.users.get("kept")), [Some(1); 2], "{name}");
    }
    tokio::time::timeout(Duration::from_secs(20), us.meshes[2].leave())
        .await
        .expect("leave in time");
}

#[test]
fn cli_lists_waits_for_and_pauses_regions() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, _) = new_key_file(&dir, "link.key");
    let peer = |name: &str, region: &str| {
        let separate = ("WEFT_SEPARATE_REGIONS".to_owned(), "true".to_owned());
        loopback_agent(name).with("--region", region).env([separate])
    };
    let gateway = |region: &str, link: &str| {
        let spec = peer(region, region).with("--carry", "users").with("--link", link);
        spec.with("--link-key-file", file.display())
    };
    let us = Agent::start(gateway("us", "eu").with("--gateway", "127.0.0.1:0"));
    let addr = || us.status().ok()?["gateway"].as_str().map(ToOwned::to_owned);
    wait_until("the gateway listens", TIMEOUT, || addr().is_some());
    let link = format!("us={}", addr().expect("gateway is listening"));
    let eu = Agent::start(gateway("eu", &link).with("--source-lag", "50ms"));
    // Query an ordinary peer: the commands must not need a gateway.
    let other =
        Agent::start(peer("eu-2", "eu").with("--seed", eu.mesh()).with("--scope", "users eu/* ="));
    let us_peer = Agent::start(peer("us-2", "us").with("--seed", us.mesh()));
    let run = |agent: &Agent, args: &[&str]| {
        let http = agent.http().to_string();
        let run = weft(&[args, &["--agent", &http]].concat());
        (run.status.code(), String::from_utf8(run.stdout).expect("valid UTF-8"))
    };
    wait_until("the remote region's lag is known", TIMEOUT, || {
        let (code, list) = run(&other, &["regions"]);
        let row = list.lines().nth(1).unwrap_or_default().split_whitespace().collect::<Vec<_>>();
        code == Some(0) && matches!(row[..], ["us", "1", lag, "connected"] if lag != "-")
    });
    // Returns the exit code followed by the output, with whitespace normalized.
    let summary = |agent, line: &str| {
        let (code, output) = run(agent, &line.split(' ').collect::<Vec<_>>());
        format!(
            "{} {}",
            code.expect("an exit code"),
            output.split_whitespace().collect::<Vec<_>>().join(" ")
        )
    };
    let expect_output = |line, code: &str, words| {
        let output = summary(&other, line);
        assert!(output.starts_with(code) && output.contains(words), "{line}: {output}");
    };
    expect_output("why -n users ann", "0 forwarded to these", "us 1");
    expect_output("why -n users eu/7", "0 not forwarded", "`users eu/* =`");
    expect_output("why -n orders 7", "0 not forwarded", "no live gateway forwards");
    for invalid in [
        "op --wait applied --wait-in ap",
        "invalidate -n users ann --regions uss",
        "invalidate -n orders 7 --regions us",
        "invalidate -n orders 7 --wait applied",
        "invalidate -n users eu/7 --wait applied",
    ] {
        expect_output(invalid, "4", "");
    }
    wait_until("membership converges", TIMEOUT, || us.alive() == 2);
    expect_output(
        "invalidate -n users ann --regions us --wait applied",
        "0 1 published",
        "us applied -",
    );
    expect_output("regions", "0", "VALUES IN POSSIBLE REPEATS us 1 0 0 0 0");
    let sent = r#"weft_region_invalidations_sent_total{region="us"} 1"#;
    assert!(eu.get("/metrics").expect("metrics").lines().any(|line| line == sent));
    us_peer.pause();
    // Whether the stopped peer has been declared down yet depends on the machine's speed.
    wait_until("the stopped peer is named", TIMEOUT, || {
        let output = summary(&other, "op");
        assert!(output.starts_with('0') && !output.contains("us applied -"), "{output}");
        output.contains("us imported us-2") || output.contains("us applied us-2 (down)")
    });
    expect_output("op --wait applied", "0", "us applied us-2 (down)");
    us_peer.resume();

    assert!(summary(&us, "link pause eu").contains("paused"));
    let mut late = String::new();
    wait_until("the wait times out at the exported stage", TIMEOUT, || {
        late = summary(&other, "invalidate -n users ann --wait imported --timeout 500ms");
        late.starts_with("1 1 published") && late.contains("us exported")
    });
    assert!(summary(&us, "link resume eu").contains("connected"));
    let id = late.split(' ').find(|word| word.starts_with("w1-")).expect("an id");
    assert!(summary(&eu, &format!("op {id} --wait applied")).starts_with('0'));
    expect_output("link resync us", "0", "us 1");
    assert_eq!(eu.metric("weft_gateway_links_cut").ok(), Some(0.0));
    drop(us);
    wait_until("the metrics show the outage", TIMEOUT, || {
        let lag = eu.metric("weft_gateway_behind_milliseconds");
        eu.metric("weft_gateway_links_cut").ok() == Some(1.0) && lag.is_ok_and(|ms| ms > 3_000.0)
    });
}

#[test]
fn two_region_demo_loses_nothing() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/demo-regions.sh");
    let run = Command::new(script).arg(WEFT).output().expect("run the script");
    let output = String::from_utf8_lossy(&run.stdout);
    let stderr = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success() && output.contains("nothing lost"), "{output}{stderr}");
}

#[tokio::test]
async fn idle_connections_do_not_lock_out_a_gateway() {
    let (eu, us) = (region("eu").await, region("us").await);
    let us_gateway = listening_gateway(&us.meshes[0], "eu").await;
    let addr = us_gateway.addr().expect("gateway is listening");
    let linking = async {
        let mut silent = Vec::new();
        for _ in 0..600 {
            silent.push(TcpStream::connect(addr).await.expect("connect"));
        }
        let eu_gateway =
            dialing_gateway(&eu.meshes[0], "us", std::slice::from_ref(&us_gateway)).await;
        wait_for_import(&[&eu_gateway]).await;
    };
    tokio::time::timeout(TIMEOUT, linking)
        .await
        .expect("the link comes up despite idle connections");
}
