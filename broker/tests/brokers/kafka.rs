//! Runs the suite against librdkafka's mock cluster, and tests TLS, SASL and faults through a
//! proxy.
//!
//! scripts/test-tansu.sh runs the tests in `tansu`.

mod proxy;
mod servers;

use weft::Mesh;
use weft_test_support::certificates::Certificates;
use weft_test_support::wait_until_async;

use self::proxy::Rules;
pub(crate) use self::servers::{MockKafka, Tansu};
use crate::access::{SECRET, assert_accepted, assert_invalid, assert_refused, tls_acceptor};
use crate::suite::{Fixture, TIMEOUT, broker_status, start_mesh, suite};

const REJECTED: &[&str] = &["rejected the credentials"];

suite!(MockKafka);

mod tansu {
    use super::{REJECTED, SECRET, Tansu, assert_refused};
    use crate::suite::{self, Fixture as _};

    #[tokio::test]
    #[ignore = "run by scripts/test-tansu.sh"]
    async fn meshes_share_a_broker_in_private() {
        suite::meshes_share_a_broker_in_private(Tansu::start()).await;
    }

    #[tokio::test]
    #[ignore = "run by scripts/test-tansu.sh"]
    async fn outages_lose_nothing() {
        suite::outages_lose_nothing(Tansu::start()).await;
    }

    /// Tansu has no PLAIN, and cannot store SCRAM users in memory, so no login can succeed.
    #[tokio::test]
    #[ignore = "run by scripts/test-tansu.sh"]
    async fn unknown_users_are_refused() {
        let server = Tansu::with_arguments(&["--authentication"]);
        let addr = server.0.addr();
        assert_refused(&format!("kafka://ann:{SECRET}@{addr}?sasl=scram-sha-512"), REJECTED).await;
        assert_refused(&format!("kafka://{addr}"), &["needs TLS or SASL"]).await;
    }
}

#[tokio::test]
async fn reading_starts_at_the_tail() {
    let server = MockKafka::start();
    let start = async || {
        Mesh::builder("shop").broker(server.broker()).insecure(true).start().await.unwrap()
    };
    let early = start().await;
    server.publish(&broker_status(&early).channel, b"old").await;
    let has_arrived = async || broker_status(&early).foreign == 1;
    wait_until_async("the old record is read", TIMEOUT, has_arrived).await;
    // The peer has started when it has read its probe, which follows the old record.
    assert_eq!(broker_status(&start().await).foreign, 0);
}

#[tokio::test]
async fn reading_returns_to_the_tail_when_out_of_range() {
    let server = MockKafka::with_rules(Rules { misplaces_tail: true, ..Rules::default() });
    assert_eq!(start_mesh(&server.broker(), "shop", 2).await[0].members().len(), 2);
}

#[tokio::test]
async fn peers_meet_over_slow_kafka() {
    let delay = Some(std::time::Duration::from_millis(300));
    let server = MockKafka::with_rules(Rules { delay, ..Rules::default() });
    crate::switchover::assert_peers_meet(&server.broker()).await;
}

#[tokio::test]
async fn hung_bootstrap_host_is_skipped() {
    let (hung, live) = (MockKafka::start(), MockKafka::start());
    hung.pause();
    assert_accepted(&format!("kafka://{},{}", hung.addr(), live.addr())).await;
}

#[tokio::test]
async fn denied_and_missing_topics_are_explained() {
    // TOPIC_AUTHORIZATION_FAILED and UNKNOWN_TOPIC_OR_PARTITION. The mock has no CreateTopics.
    for (code, phrase) in [(29, "Read and Write"), (3, "`orders` does not exist")] {
        let rules = Rules { topic_error: Some(("orders", code)), ..Rules::default() };
        let server = MockKafka::with_rules(rules);
        assert_refused(&format!("kafka://{}/orders", server.addr()), &[phrase]).await;
    }
}

fn with_sasl(mechanism: &'static str, expected: &'static str) -> MockKafka {
    MockKafka::with_rules(Rules { sasl: Some((mechanism, expected)), ..Rules::default() })
}

#[tokio::test]
async fn sasl_plain_sends_the_password() {
    let (server, open) = (with_sasl("PLAIN", "\0ann\0hunter2"), MockKafka::start());
    let url = |user, server: &MockKafka| format!("kafka://{user}:{SECRET}@{}", server.addr());
    assert_accepted(&url("ann", &server)).await;
    assert_refused(&url("bob", &server), REJECTED).await;
    assert_refused(&(url("ann", &server) + "?sasl=scram-sha-256"), &["does not offer"]).await;
    assert_refused(&url("ann", &open), &["does not offer"]).await;
}

#[tokio::test]
async fn sasl_oauthbearer_sends_the_token() {
    let server = with_sasl("OAUTHBEARER", "auth=Bearer hunter2\x01");
    let url = |token| format!("kafka://:{token}@{}?sasl=OAUTHBEARER", server.addr());
    assert_accepted(&url(SECRET)).await;
    assert_refused(&url("hunter22"), REJECTED).await;
}

/// The proxy agrees to the mechanism and then rejects the user, because it cannot complete SCRAM.
#[tokio::test]
async fn sasl_scram_selects_the_hash() {
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let server = with_sasl(mechanism, "n=bob,");
        let url = format!("kafka://ann:{SECRET}@{}?sasl={mechanism}", server.addr());
        assert_refused(&url, REJECTED).await;
    }
}

#[tokio::test]
async fn tls_verifies_both_certificates() {
    let (own, other) = (Certificates::generate(), Certificates::generate());
    let Certificates { ca, cert, key, .. } = &own;
    let rules = Rules { tls: Some(tls_acceptor(&own)), ..Rules::default() };
    let server = MockKafka::with_rules(rules);
    let url = |ca| format!("kafka+tls://{}?ca_file={ca}", server.addr());
    assert_accepted(&format!("{}&cert_file={cert}&key_file={key}", url(ca))).await;
    assert_refused(&url(ca), &["TLS failed", "set `cert_file`"]).await;
    assert_refused(&url(&other.ca), &["invalid peer certificate", "set `ca_file`"]).await;
}

#[test]
fn invalid_urls_are_explained() {
    assert_invalid("kafka+ssl://ann:hunter2@127.0.0.1", "not a Kafka scheme");
    assert_invalid("kafka://hunter2@127.0.0.1", "a user and a password");
    assert_invalid("kafka://127.0.0.1?sasl=plain", "a user and a password");
    assert_invalid("kafka://ann:hunter2@127.0.0.1?sasl=gssapi", "scram-sha-512");
    assert_invalid("kafka://ann:hunter2@127.0.0.1?sasl=oauthbearer", "no user");
    assert_invalid("kafka://127.0.0.1?topic=a", "unknown option `topic`");
    assert_invalid("kafka+tls://[::1]", "use a host name");
    for topic in ["a/b", "..", "%00", &"a".repeat(250)] {
        assert_invalid(&format!("kafka://127.0.0.1/{topic}"), "not a Kafka topic");
    }
}
