//! Two regions whose meshes and gateways use only a broker.

use weft::{Mesh, WatchEvent, WatchFilter};
use weft_test_support::servers::Server;

use super::{broker_agent, client, status};
use crate::agents::Agent;
use crate::loopback::{eventually, start};
use crate::support::{NAMESPACE, TIMEOUT};

const KEYS: usize = 300;

fn gateway(name: &str, (region, other): (&str, &str), url: &str) -> Agent {
    let variables = [("WEFT_SEPARATE_REGIONS", "true".into()), ("WEFT_LINK_KEY", "07".repeat(32))];
    let spec = broker_agent(name, url).env(variables.map(|(name, value)| (name.into(), value)));
    let spec = spec.with("--region", region).with("--link", other).with("--carry", NAMESPACE);
    Agent::start(spec.with("--gateway-broker", url))
}

fn imports(agent: &Agent) -> bool {
    let link = &status(agent)["links"][0];
    link["imports"] == true && link["age_ms"].is_u64()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs redis-server"]
async fn regions_over_a_broker_survive_a_kill_of_the_active_gateway() {
    let server = Server::redis(&[]);
    let url = format!("redis://{}", server.addr());
    let eu = gateway("eu-1", ("eu", "us"), &url);
    let mut us = Vec::from(["us-1", "us-2"].map(|name| gateway(name, ("us", "eu"), &url)));
    let broker = weft_broker::from_url(&url).expect("a valid URL");
    let peer =
        |region| Mesh::builder("weft").region(region).separate_regions().broker(broker.clone());
    // A gateway that has never met another peer of its region reports no lag.
    let (reader, _neighbour) = (start(peer("us")).await, start(peer("eu")).await);
    let cache = reader.cache::<usize>(NAMESPACE).expect("a cache");
    eventually("one gateway imports", || {
        reader.status().members_alive == 3 && us.iter().filter(|us| imports(us)).count() == 1
    })
    .await;
    let (_, text) = client(&eu, &["status"]);
    assert!(text.contains(&format!("uses the broker {url}: connected")), "{text}");

    // The flush with which a link starts precedes this record.
    let mut watch = reader.watch(WatchFilter::namespace(NAMESPACE)).await;
    assert_eq!(client(&eu, &["invalidate", "-n", NAMESPACE, "--full-keys", "first"]).0, 0);
    let arrives = async {
        while let Some(event) = watch.next().await {
            if matches!(event, WatchEvent::Applied(record) if record.key.as_deref() == Some(&b"first"[..]))
            {
                return;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, arrives).await.expect("the full key crosses the link");

    for key in 0..=KEYS {
        assert!(cache.reserve(key.to_string()).fill(key));
    }
    for key in 0..KEYS {
        if key == KEYS / 3 {
            let active = us.iter().position(imports).expect("one gateway imports");
            us.remove(active).kill();
        }
        eu.invalidate(NAMESPACE, &[&key.to_string()]).expect("published");
    }
    eventually("the other gateway takes over", || imports(&us[0])).await;
    eventually("every key is invalidated", || {
        (0..KEYS).all(|n| cache.get(n.to_string()).is_none())
    })
    .await;
    assert_eq!(cache.get(KEYS.to_string()), Some(KEYS), "the failover needed no flush");
}
