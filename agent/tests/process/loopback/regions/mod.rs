//! Regions that are separate meshes, connected by gateways.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use weft::{
    Cache, Gateway, GatewayBuilder, Key, KnownRegion, Mesh, MeshBuilder, RecordKind, Stage,
    WatchEvent, WatchFilter,
};
use weft_proto::limits::LOG_BYTES_MIN;
use weft_test_support::wait_until;

use super::{SOON, all_see_each_other, eventually, peer, start};
use crate::agents::{Agent, POLL};
use crate::support::{WEFT, loopback_agent, new_key_file, weft};

mod multi_hop;
mod operations;
mod progress_reports;
mod replicated;

const ANY_PORT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// How long a new gateway cannot take over from another one, because wall clocks may differ by that
/// much.
const YOUNG: Duration = Duration::from_secs(12);

/// A region of three peers. The first two can be gateways, and the last is an ordinary peer.
struct Region {
    meshes: Vec<Mesh>,
    /// Caches of the last peer.
    users: Cache<u64>,
    local: Cache<u64>,
}

async fn region(name: &str) -> Region {
    region_of(name, |builder| builder).await
}

async fn region_of(name: &str, set_up: impl Fn(MeshBuilder) -> MeshBuilder) -> Region {
    let mut meshes: Vec<Mesh> = Vec::new();
    for number in 0..3 {
        let builder = peer("shop", &format!("{name}-{number}")).region(name).separate_regions();
        let seeds = meshes.first().map(|first| first.status().addr.to_string());
        meshes.push(start(set_up(seeds.into_iter().fold(builder, MeshBuilder::seed))).await);
    }
    all_see_each_other(&meshes).await;
    let [users, local] = ["users", "local"].map(|name| meshes[2].cache(name).expect("a cache"));
    Region { meshes, users, local }
}

fn key() -> Key {
    Key::from_bytes([7; 32])
}

async fn listens(mesh: &Mesh, other: &str) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users"]).link(other, key());
    gateway.listen(ANY_PORT).start().await.expect("a free port")
}

async fn dials(mesh: &Mesh, other: &str, gateways: &[Gateway]) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users"]).link(other, key());
    let addrs = gateways.iter().filter_map(Gateway::addr);
    let gateway = addrs.fold(gateway, |gateway, addr| gateway.dial(other, addr.to_string()));
    gateway.start().await.expect("start the gateway")
}

/// Waits until one of `gateways` imports.
async fn linked(gateways: &[&Gateway]) {
    eventually("a gateway imports", || {
        gateways.iter().any(|gateway| gateway.status().regions.iter().any(|region| region.imports))
    })
    .await;
}

/// Caches `key` in `to`, invalidates it in `from` and waits until it is removed.
async fn reaches(from: &Region, to: &Region, key: u64) {
    assert!(to.users.reserve(key.to_le_bytes()).fill(key));
    from.users.invalidate(key.to_le_bytes()).await.expect("published");
    eventually("the key is invalidated remotely", || to.users.get(key.to_le_bytes()).is_none())
        .await;
}

#[tokio::test]
async fn what_is_written_in_one_region_is_dropped_in_the_other_whichever_gateway_is_gone() {
    let (eu, us) = (region("eu").await, region("us").await);
    assert_eq!(eu.meshes[0].members().len(), 3, "each region is a separate mesh");
    let mut there = vec![listens(&us.meshes[0], "eu").await, listens(&us.meshes[1], "eu").await];
    let mut here =
        vec![dials(&eu.meshes[0], "us", &there).await, dials(&eu.meshes[1], "us", &there).await];
    linked(&here.iter().collect::<Vec<_>>()).await;
    linked(&there.iter().collect::<Vec<_>>()).await;
    // A link starts with a flush, because earlier history is unknown.
    eventually("both sides have done the initial flush", || {
        let cleared =
            |gateways: &[Gateway]| gateways.iter().any(|gateway| gateway.status().cleared > 0);
        cleared(&here) && cleared(&there)
    })
    .await;
    let mut watch = us.meshes[2].watch(WatchFilter::namespace("users")).await;
    reaches(&eu, &us, 1).await;
    reaches(&us, &eu, 2).await;
    let Some(WatchEvent::Applied(applied)) = watch.next().await else { panic!("a record") };
    assert_eq!(applied.kind, RecordKind::Key);

    // Namespaces that no gateway forwards stay local.
    assert!(us.local.reserve("k").fill(1));
    eu.local.invalidate("k").await.expect("published");
    // So do invalidations that target other regions.
    assert!(us.users.reserve("k").fill(1));
    eu.users.invalidate("k").only_regions([""; 0]).await.expect("published");
    eu.users.invalidate("k").only_regions(["ap"]).await.expect("published");
    reaches(&eu, &us, 3).await;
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
        let (side, gone) = if round == 0 { (&mut here, "eu") } else { (&mut there, "us") };
        let first = importing(side).unwrap_or_default();
        drop(side.remove(first));
        let keys = || (0..20).map(|key| 100 * (round + 1) + key);
        for key in keys() {
            assert!(us.users.reserve(key.to_le_bytes()).fill(key));
            assert!(eu.users.reserve((key + 50).to_le_bytes()).fill(key));
            eu.users.invalidate(key.to_le_bytes()).await.expect("published");
            us.users.invalidate((key + 50).to_le_bytes()).await.expect("published");
        }
        eventually(&format!("invalidations arrive after {gone} lost a gateway"), || {
            keys().all(|key| {
                us.users.get(key.to_le_bytes()).is_none()
                    && eu.users.get((key + 50).to_le_bytes()).is_none()
            })
        })
        .await;
        assert_eq!([&eu, &us].map(|side| side.users.get("kept")), [Some(1); 2], "{gone}");
    }
    tokio::time::timeout(Duration::from_secs(20), us.meshes[2].leave())
        .await
        .expect("leave in time");
}

#[test]
fn operators_see_other_regions_wait_for_them_and_pause_them() {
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
    wait_until("the gateway listens", SOON, || addr().is_some());
    let link = format!("us={}", addr().expect("gateway is listening"));
    let eu = Agent::start(gateway("eu", &link).with("--source-lag", "50ms"));
    // Query an ordinary peer: the commands must not need a gateway.
    let other =
        Agent::start(peer("eu-2", "eu").with("--seed", eu.mesh()).with("--scope", "users eu/* ="));
    let far = Agent::start(peer("us-2", "us").with("--seed", us.mesh()));
    let run = |agent: &Agent, args: &[&str]| {
        let at = agent.http().to_string();
        let run = weft(&[args, &["--agent", &at]].concat());
        (run.status.code(), String::from_utf8(run.stdout).expect("valid UTF-8"))
    };
    wait_until("the remote region's lag is known", SOON, || {
        let (code, list) = run(&other, &["regions"]);
        let row = list.lines().nth(1).unwrap_or_default().split_whitespace().collect::<Vec<_>>();
        code == Some(0) && matches!(row[..], ["us", "1", behind, "connected"] if behind != "-")
    });
    // Returns the exit code followed by the output, with whitespace normalized.
    let say = |agent, line: &str| {
        let (code, said) = run(agent, &line.split(' ').collect::<Vec<_>>());
        format!(
            "{} {}",
            code.expect("an exit code"),
            said.split_whitespace().collect::<Vec<_>>().join(" ")
        )
    };
    let says = |line, code: &str, words| {
        let said = say(&other, line);
        assert!(said.starts_with(code) && said.contains(words), "{line}: {said}");
    };
    says("why -n users ann", "0 forwarded to these", "us 1");
    says("why -n users eu/7", "0 not forwarded", "`users eu/* =`");
    says("why -n orders 7", "0 not forwarded", "no live gateway forwards");
    for never in [
        "op --wait applied --wait-in ap",
        "invalidate -n users ann --regions uss",
        "invalidate -n orders 7 --regions us",
        "invalidate -n orders 7 --wait applied",
        "invalidate -n users eu/7 --wait applied",
    ] {
        says(never, "4", "");
    }
    wait_until("membership converges", SOON, || us.alive() == 2);
    says("invalidate -n users ann --regions us --wait applied", "0 1 published", "us applied -");
    far.pause();
    // Whether the stopped peer has been declared down yet depends on the machine's speed.
    wait_until("the stopped peer is named", SOON, || {
        let said = say(&other, "op");
        assert!(said.starts_with('0') && !said.contains("us applied -"), "{said}");
        said.contains("us imported us-2") || said.contains("us applied us-2 (down)")
    });
    says("op --wait applied", "0", "us applied us-2 (down)");
    far.resume();

    assert!(say(&us, "link pause eu").contains("paused"));
    let mut late = String::new();
    wait_until("the wait times out at the exported stage", SOON, || {
        late = say(&other, "invalidate -n users ann --wait imported --timeout 500ms");
        late.starts_with("1 1 published") && late.contains("us exported")
    });
    assert!(say(&us, "link resume eu").contains("connected"));
    let id = late.split(' ').find(|word| word.starts_with("w1-")).expect("an id");
    assert!(say(&eu, &format!("op {id} --wait applied")).starts_with('0'));
    says("link resync us", "0", "us 1");
    assert_eq!(eu.metric("weft_gateway_links_cut").ok(), Some(0.0));
    drop(us);
    wait_until("the metrics show the outage", SOON, || {
        let behind = eu.metric("weft_gateway_behind_milliseconds");
        eu.metric("weft_gateway_links_cut").ok() == Some(1.0) && behind.is_ok_and(|ms| ms > 3_000.0)
    });
}

#[test]
fn the_demo_of_two_regions_loses_nothing() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/demo-regions.sh");
    let run = Command::new(script).arg(WEFT).output().expect("run the script");
    let said = String::from_utf8_lossy(&run.stdout);
    let complaint = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success() && said.contains("nothing lost"), "{said}{complaint}");
}

#[tokio::test]
async fn a_gateway_that_carries_other_namespaces_is_seen() {
    let (eu, us) = (region("eu").await, region("us").await);
    let there = listens(&us.meshes[0], "eu").await;
    let here = Gateway::builder(&eu.meshes[0]).carry(["users", "local"]).link("us", key());
    let addr = there.addr().expect("gateway is listening").to_string();
    let here = here.dial("us", addr).start().await.expect("start the gateway");
    eventually("both gateways report the mismatch", || {
        [&here, &there].iter().all(|gateway| gateway.status().regions[0].carries_others)
    })
    .await;
    let ours = eu.meshes[0].regions().await.expect("open regions");
    let arrives =
        ours.wait(Stage::Imported).in_regions(["us"]).timeout(Duration::from_secs(1)).await;
    assert!(arrives.is_err(), "no progress is reported while the namespaces differ");
    assert_eq!(there.status().regions[0].age, None);

    let beside = dials(&eu.meshes[1], "us", &[]).await;
    eventually("gateways of one region also report a mismatch", || {
        here.status().unlike == ["eu-1"] && beside.status().unlike == ["eu-0"]
    })
    .await;
}

#[tokio::test]
async fn an_alarm_can_be_raised_while_a_link_is_cut() {
    let (eu, us) = (region("eu").await, region("us").await);
    let there = listens(&us.meshes[0], "eu").await;
    let here = dials(&eu.meshes[0], "us", std::slice::from_ref(&there)).await;
    eventually("the lag is known", || here.status().regions[0].age.is_some()).await;
    drop(there);
    eventually("the lag grows and a reason is reported", || {
        let status = &here.status().regions[0];
        let is_late = status.age.is_some_and(|age| age > Duration::from_secs(3));
        is_late && status.connections == 0 && status.trouble.is_some()
    })
    .await;
}

#[tokio::test]
async fn those_who_connect_and_say_nothing_keep_no_gateway_out() {
    let (eu, us) = (region("eu").await, region("us").await);
    let there = listens(&us.meshes[0], "eu").await;
    let addr = there.addr().expect("gateway is listening");
    let linked = async {
        let mut silent = Vec::new();
        for _ in 0..600 {
            silent.push(TcpStream::connect(addr).await.expect("connect"));
        }
        let here = dials(&eu.meshes[0], "us", std::slice::from_ref(&there)).await;
        linked(&[&here]).await;
    };
    tokio::time::timeout(SOON, linked).await.expect("the link comes up despite idle connections");
}

#[tokio::test]
async fn what_has_left_the_log_while_no_gateway_was_there_is_made_up_for() {
    let eu = region_of("eu", |builder| builder.log_bytes(LOG_BYTES_MIN)).await;
    let us = region("us").await;
    let there = listens(&us.meshes[0], "eu").await;
    let here = dials(&eu.meshes[0], "us", std::slice::from_ref(&there)).await;
    eventually("the initial flush is done", || there.status().cleared > 0).await;
    reaches(&eu, &us, 1).await;
    drop(here);
    eventually("the link is down", || there.status().regions[0].connections == 0).await;

    let before = there.status().cleared;
    assert!(us.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").await.expect("published");
    // Many times the log's capacity.
    for key in 0..LOG_BYTES_MIN as u64 {
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
    }
    assert_eq!(us.users.get("ann"), Some(1), "nothing crosses without a link");
    let _here = dials(&eu.meshes[1], "us", std::slice::from_ref(&there)).await;
    eventually("the key is flushed", || us.users.get("ann").is_none()).await;
    assert!(there.status().cleared > before);
}

/// Starts two linked regions with three peers and one gateway each.
async fn two_linked() -> ((Region, Gateway), (Region, Gateway)) {
    let (eu, us) = (region("eu").await, region("us").await);
    let there = listens(&us.meshes[0], "eu").await;
    let here = dials(&eu.meshes[0], "us", std::slice::from_ref(&there)).await;
    eventually("both sides have done the initial flush", || {
        [&here, &there].iter().all(|one| one.status().cleared > 0)
    })
    .await;
    ((eu, here), (us, there))
}

#[tokio::test]
async fn a_peer_knows_how_old_is_what_came_from_another_region_and_bounds_its_reads_by_that() {
    let ((_eu, here), (us, there)) = two_linked().await;
    let regions = us.meshes[2].regions().await.expect("open regions");
    let horizon = regions.horizon(["eu"]).expect("a region's name");
    assert_eq!(horizon.age(), None, "unknown before the first query");
    eventually("the horizon is fresh", || {
        horizon.age().is_some_and(|age| age < Duration::from_secs(2))
    })
    .await;
    assert!(there.status().regions[0].age.is_some(), "the gateway also knows the lag");
    let itself = us.meshes[0].regions().await.expect("open on the gateway");
    let itself = itself.horizon(["eu"]).expect("a region's name");
    eventually("the gateway's own horizon is known", || itself.age().is_some()).await;
    let unknown = regions.horizon(["eu", "ap"]).expect("names");

    let bound = Duration::from_secs(3);
    let builder = us.meshes[2].cache_builder::<u64>("prices").max_staleness_across(&horizon, bound);
    let prices = builder.build().expect("a cache");
    assert!(prices.reserve("ann").fill(1));
    eventually("the entry is served beyond the bound", || {
        prices.with("ann", |entry| entry.age()).flatten().is_some_and(|age| age > bound)
    })
    .await;
    drop(here);
    eventually("the entry misses once the horizon is stale", || prices.get("ann").is_none()).await;
    assert!(horizon.age().is_some_and(|age| age > Duration::from_secs(2)));
    assert_eq!(unknown.age(), None, "one of the regions is unknown");
}

#[tokio::test]
async fn who_comes_from_another_region_with_a_token_reads_what_was_written_there() {
    let ((eu, _here), (us, _there)) = two_linked().await;
    let regions = us.meshes[2].regions().await.expect("open regions");
    for key in 0..50_u64 {
        assert!(us.users.reserve(key.to_le_bytes()).fill(key));
        eu.users.invalidate(key.to_le_bytes()).await.expect("published");
        let token = eu.meshes[2].token().await.expect("a token");
        assert_eq!(token.region(), Some("eu"));
        // Round-trip it through text, as a cookie would.
        let token = token.to_string().parse().expect("a valid token");
        let token = regions.arrived_here(&token, SOON).await.expect("the token arrives");
        assert_eq!(token.region(), Some("us"));
        let found = us.users.get_at_least(key.to_le_bytes(), &token, SOON).await;
        assert_eq!(found, Ok(None), "{key}");
    }
    let own = us.meshes[1].token().await.expect("a token");
    assert_eq!(regions.arrived_here(&own, Duration::ZERO).await.as_ref(), Ok(&own));
}

#[tokio::test]
async fn a_region_is_paused_and_goes_on_where_it_was() {
    let ((eu, _here), (us, there)) = two_linked().await;
    let [ours, theirs] = [&eu, &us].map(|region| region.meshes[2].regions());
    let (ours, theirs) = (ours.await.expect("open regions"), theirs.await.expect("open regions"));
    reaches(&eu, &us, 1).await;
    eu.users.invalidate("ann").await.expect("published");
    ours.wait(Stage::Imported)
        .in_regions(["us"])
        .timeout(SOON)
        .await
        .expect("the stage is reached");

    theirs.pause("eu", true).await.expect("open regions");
    eventually("the import stops", || !there.status().regions[0].imports).await;
    let known = theirs.list().await;
    assert_eq!((known.len(), known[0].gateways, known[0].is_paused), (1, 1, true));
    for name in ["ann", "kept"] {
        assert!(us.users.reserve(name).fill(1));
    }
    eu.users.invalidate("ann").await.expect("published");
    assert!(
        ours.wait(Stage::Imported)
            .in_regions(["us"])
            .timeout(Duration::from_millis(300))
            .await
            .is_err()
    );
    assert_eq!(us.users.get("ann"), Some(1));
    theirs.pause("eu", false).await.expect("open regions");
    ours.wait(Stage::Imported)
        .in_regions(["us"])
        .timeout(SOON)
        .await
        .expect("the stage is reached");
    eventually("the key is invalidated", || us.users.get("ann").is_none()).await;
    assert_eq!(us.users.get("kept"), Some(1));
}

/// Starts a gateway with a link to each region in `links`, dialing those that have an address.
async fn gateway(mesh: &Mesh, links: &[(&str, Option<SocketAddr>)]) -> Gateway {
    let gateway = Gateway::builder(mesh).carry(["users", "prices"]).listen(ANY_PORT);
    let link = |gateway: GatewayBuilder, &(other, addr): &(&str, Option<SocketAddr>)| {
        let gateway = gateway.link(other, key());
        addr.into_iter().fold(gateway, |gateway, addr| gateway.dial(other, addr.to_string()))
    };
    links.iter().fold(gateway, link).start().await.expect("a free port")
}

/// Waits until `region`'s view of `other` satisfies `condition`.
async fn knows(region: &Region, other: &str, is_so: impl Fn(&KnownRegion) -> bool) {
    let regions = region.meshes[2].regions().await.expect("open regions");
    let deadline = Instant::now() + SOON;
    loop {
        let known = regions.list().await;
        if known.iter().any(|known| known.region == other && is_so(known)) {
            return;
        }
        assert!(Instant::now() < deadline, "{known:?}");
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until `region` receives the records of `other` through `via`.
async fn comes_via(region: &Region, other: &str, via: &str) {
    let is_so = |known: &KnownRegion| known.via.as_deref() == Some(via) && known.age.is_some();
    knows(region, other, is_so).await;
}

#[tokio::test]
async fn what_was_loaded_from_a_replica_that_is_late_is_dropped_once_that_has_caught_up() {
    const LAG: Duration = Duration::from_millis(1_500);
    let (eu, us) = (region("eu").await, region("us").await);
    let gateway = Gateway::builder(&us.meshes[0]).carry(["users"]).link("eu", key());
    let there = gateway.listen(ANY_PORT).source_lag(LAG).start().await.expect("a free port");
    let here = dials(&eu.meshes[0], "us", std::slice::from_ref(&there)).await;
    eventually("the initial flush is done", || there.status().cleared > 0).await;
    reaches(&eu, &us, 1).await;
    // A reader misses, and loads the old value from a lagging database replica.
    assert!(us.users.reserve(1_u64.to_le_bytes()).fill(1));
    assert_eq!(us.users.get(1_u64.to_le_bytes()), Some(1));
    drop(here);
    eventually("the invalidation is repeated even without the link", || {
        us.users.get(1_u64.to_le_bytes()).is_none()
    })
    .await;
}

/// Waits until the last peer of `to` has applied everything that `from` has published. The regions
/// must be linked.
async fn has_all(from: &Region, to: &Region) {
    let token = from.meshes[2].token().await.expect("a token");
    let regions = to.meshes[2].regions().await.expect("open regions");
    let token = regions.arrived_here(&token, SOON).await.expect("the token arrives");
    to.users.get_at_least("any", &token, SOON).await.expect("the token is reached");
}

#[tokio::test]
async fn what_one_region_is_meant_to_drop_goes_no_further() {
    const LAG: Duration = Duration::from_millis(500);
    let (eu, hub, us) = tokio::join!(region("eu"), region("hub"), region("us"));
    let middle = Gateway::builder(&hub.meshes[0]).carry(["users", "prices"]).link("eu", key());
    let middle = middle.link("us", key()).listen(ANY_PORT).source_lag(LAG).start().await;
    let middle = middle.expect("a free port");
    let _eu = gateway(&eu.meshes[0], &[("hub", middle.addr())]).await;
    let _us = gateway(&us.meshes[0], &[("hub", middle.addr())]).await;
    comes_via(&us, "eu", "hub").await;
    reaches(&eu, &us, 1).await;

    assert!(hub.users.reserve("ann").fill(1) && us.users.reserve("ann").fill(1));
    eu.users.invalidate("ann").only_regions(["hub"]).await.expect("published");
    eventually("the hub applies it", || hub.users.get("ann").is_none()).await;
    has_all(&hub, &us).await;
    assert_eq!(us.users.get("ann"), Some(1), "regions behind the hub do not apply it");

    // The hub repeats the invalidation after its source lag. The repeat stays local, because other
    // regions have their own sources.
    let bob = || WatchFilter::namespace("users").key("bob");
    let (mut there, mut behind) =
        tokio::join!(hub.meshes[2].watch(bob()), us.meshes[2].watch(bob()));
    eu.users.invalidate("bob").await.expect("published");
    assert!(matches!(there.next().await, Some(WatchEvent::Applied(_))));
    assert!(matches!(behind.next().await, Some(WatchEvent::Applied(_))));
    assert!(us.users.reserve("bob").fill(1));
    assert!(matches!(there.next().await, Some(WatchEvent::Applied(_))));
    has_all(&hub, &us).await;
    assert_eq!(us.users.get("bob"), Some(1));

    // Pausing a region also blocks its records when they arrive through a third one.
    let regions = us.meshes[2].regions().await.expect("open regions");
    regions.pause("eu", true).await.expect("open regions");
    let deadline = Instant::now() + SOON;
    for key in 10.. {
        assert!(Instant::now() < deadline, "records still arrive through the hub");
        assert!(hub.users.reserve("bob").fill(1));
        let _ = us.users.reserve("bob").fill(1);
        eu.users.invalidate("bob").await.expect("published");
        eventually("the hub applies it", || hub.users.get("bob").is_none()).await;
        reaches(&hub, &us, key).await;
        if us.users.get("bob").is_some() {
            break;
        }
    }
    regions.pause("eu", false).await.expect("open regions");
    eventually("the invalidation arrives after resuming", || us.users.get("bob").is_none()).await;
}

#[tokio::test]
async fn records_pass_through_as_many_regions_as_there_are_on_their_way() {
    let one = async |name: &str| {
        let mesh = start(peer("shop", name).region(name).separate_regions()).await;
        let [users, local] = ["users", "local"].map(|name| mesh.cache(name).expect("a cache"));
        Region { meshes: vec![mesh], users, local }
    };
    let (edge, eu, us, shop) = tokio::join!(one("edge"), one("eu"), one("us"), one("shop"));
    let first = gateway(&edge.meshes[0], &[("eu", None)]).await;
    let second = gateway(&eu.meshes[0], &[("edge", first.addr()), ("us", None)]).await;
    let third = gateway(&us.meshes[0], &[("eu", second.addr()), ("shop", None)]).await;
    let _last = gateway(&shop.meshes[0], &[("us", third.addr())]).await;
    for (side, other) in [(&edge, "shop"), (&shop, "edge")] {
        let regions = side.meshes[0].regions().await.expect("open regions");
        let horizon = regions.horizon([other]).expect("a name");
        eventually("the far end's horizon is known", || horizon.age().is_some()).await;
    }
    for key in 0..20 {
        reaches(&edge, &shop, key).await;
        reaches(&shop, &edge, key).await;
    }
}
