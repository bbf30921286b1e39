//! Tests of the event stream, on meshes that communicate over loopback.

use std::net::SocketAddr;

use serde_json::{Value, json};
use weft::{Cache, Key};

use super::*;

/// A generous timeout that turns a hang into a test failure.
const TIMEOUT: Duration = Duration::from_secs(60);

type Filter = fn(Subject<'_>) -> bool;

async fn peer(name: &str, seed: Option<&Mesh>) -> (Mesh, Cache<String>) {
    let builder = Mesh::builder("test").name(name).key(Key::from_bytes([5; 32]));
    let builder = builder.bind(SocketAddr::from(([127, 0, 0, 1], 0)));
    let seeds = seed.map(|seed| seed.status().addr.to_string());
    let mesh = builder.seeds(seeds).start().await.expect("start the mesh");
    let users = mesh.cache_builder("users").full_keys(true).build().expect("build the cache");
    mesh.ready().await;
    (mesh, users)
}

/// A client that may see the keys and tags that begin with `ann`.
struct Client {
    events: Events<Filter>,
    cursor: String,
    token: String,
}

impl Client {
    async fn connect(mesh: &Mesh, cursor: &str, token: &str) -> Option<Self> {
        let allows: Filter = |subject| subject.as_str().starts_with("ann");
        let (mesh, namespace) = (mesh.clone(), "users".to_owned());
        let stream = EventStream { mesh, namespace, allows, _permit: Box::new(()) };
        let mut headers = HeaderMap::new();
        headers.insert("last-event-id", cursor.parse().expect("a header value"));
        headers.insert("weft-token", token.parse().expect("a header value"));
        let events = Events::start(stream, &headers).await?;
        Some(Self { events, cursor: cursor.to_owned(), token: token.to_owned() })
    }

    /// Connects without a position, and reads the opening events.
    async fn caught_up(mesh: &Mesh) -> Self {
        let mut client = Self::connect(mesh, "", "").await.expect("the peer runs");
        assert_eq!(client.until_ping().await, [json!({"type": "reset"})]);
        client
    }

    /// Returns the events of the next chunk, without their `format` and `token`.
    async fn chunk(&mut self) -> Option<Vec<Value>> {
        let chunk = tokio::time::timeout(TIMEOUT, self.events.next_chunk()).await;
        let text = String::from_utf8(chunk.expect("a chunk arrives")?).expect("UTF-8");
        let parse = |event: &str| {
            let (id, data) = event.split_once("\ndata: ").expect("an ID and data");
            id.strip_prefix("id: ").expect("an ID").clone_into(&mut self.cursor);
            let mut data: serde_json::Map<_, _> = serde_json::from_str(data).expect("an object");
            assert_eq!(data.remove("format"), Some(json!(1)));
            let token = data.remove("token").expect("a token");
            token.as_str().expect("text").clone_into(&mut self.token);
            Value::Object(data)
        };
        Some(text.split_terminator("\n\n").map(parse).collect())
    }

    /// Returns the events before the next `ping`.
    async fn until_ping(&mut self) -> Vec<Value> {
        let mut events = Vec::new();
        while events.last() != Some(&json!({"type": "ping"})) {
            events.extend(self.chunk().await.expect("the stream is open"));
        }
        events.pop();
        events
    }

    /// Returns the next event that is not a `ping`.
    async fn next_change(&mut self) -> Value {
        loop {
            let first = self.chunk().await.expect("the stream is open").remove(0);
            if first["type"] != "ping" {
                return first;
            }
        }
    }
}

fn invalidation(keys: &[&str], tags: &[&str]) -> Value {
    json!({"type": "invalidate", "keys": keys, "tags": tags})
}

#[tokio::test]
async fn only_allowed_keys_and_tags_are_sent() {
    let (mesh, users) = peer("a", None).await;
    let mut client = Client::caught_up(&mesh).await;
    users.invalidate("bob:1").await.unwrap();
    users.invalidate_tag("bob").await.unwrap();
    users.invalidate(b"ann:\xff").await.unwrap();
    mesh.invalidate("other", "ann:1").await.unwrap();
    mesh.publish("users", "ann:1", "a message").await.unwrap();
    users.lease("ann").grant(Duration::from_secs(600)).await.unwrap();
    let key = "ann:\n\ndata: \"\u{2028}é";
    users.invalidate(key).reason("private").await.unwrap();
    assert_eq!(client.next_change().await, invalidation(&[key], &[]));
    users.invalidate_tag("ann").await.unwrap();
    assert_eq!(client.next_change().await, invalidation(&[], &["ann"]));
}

#[tokio::test]
async fn records_without_a_single_key_reset_the_client() {
    let (mesh, users) = peer("a", None).await;
    let mut client = Client::caught_up(&mesh).await;
    for invalidate in [
        users.invalidate_prefix("bob:"),
        users.invalidate_pattern("bob:*"),
        users.invalidate("bob:1").cascade(),
        users.invalidate_all(),
    ] {
        invalidate.await.unwrap();
        assert_eq!(client.next_change().await, json!({"type": "reset"}));
    }
}

#[tokio::test]
async fn replicated_writes_are_sent_without_their_values() {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let mesh = Mesh::builder("test").bind(any_port).start().await.unwrap();
    let users = mesh.replicated::<String>("users", weft::Json).open().await.unwrap();
    let mut client = Client::caught_up(&mesh).await;
    users.set("ann:1", &"secret".to_owned()).await.unwrap();
    assert_eq!(client.next_change().await, invalidation(&["ann:1"], &[]));
    users.clear().await.unwrap();
    assert_eq!(client.next_change().await, json!({"type": "reset"}));
    // A value of this size is sent in fragments.
    users.set("ann:2", &"x".repeat(200_000)).await.unwrap();
    assert_eq!(client.next_change().await, invalidation(&["ann:2"], &[]));
}

#[tokio::test]
async fn client_resumes_on_another_peer_in_bounded_events() {
    let (a, users) = peer("a", None).await;
    let (b, _users) = peer("b", Some(&a)).await;
    let Client { cursor, token, .. } = Client::caught_up(&a).await;
    let keys: BTreeSet<String> = (0..1_000).map(|n| format!("ann:{n}")).collect();
    users.invalidate_keys(&keys).acked(1).await.unwrap();

    let mut client = Client::connect(&b, &cursor, &token).await.unwrap();
    let events = client.until_ping().await;
    let lists: Vec<Vec<String>> =
        events.iter().map(|event| serde_json::from_value(event["keys"].clone()).unwrap()).collect();
    assert!(lists.iter().all(|list| list.len() <= 256));
    assert_eq!(lists.concat().into_iter().collect::<BTreeSet<_>>(), keys);
}

#[tokio::test]
async fn token_covers_every_record_sent_so_far() {
    let (a, users_a) = peer("a", None).await;
    let (b, users_b) = peer("b", Some(&a)).await;
    let mut client = Client::caught_up(&a).await;
    let mut records = a.watch(WatchFilter::namespace("users")).await;
    let mut positions = Vec::new();
    for users in [users_b, users_a] {
        users.invalidate("ann:1").await.unwrap();
        client.next_change().await;
        let Some(weft::WatchEvent::Applied(record)) = records.next().await else { panic!() };
        positions.push(format!("{:016x}{:016x}{:016x}", record.peer, record.boot, record.seq));
    }
    assert!(positions.iter().all(|position| client.token.contains(position)), "{}", client.token);
    b.reached(&client.token.parse().unwrap(), TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn unusable_position_resets_the_client() {
    let (mesh, _users) = peer("a", None).await;
    let Client { cursor, token, .. } = Client::caught_up(&mesh).await;
    let unreachable = format!("w1-{}", "1".repeat(48));
    let reset = || vec![json!({"type": "reset"})];
    for (cursor, token, expected) in [
        (cursor.as_str(), token.as_str(), vec![]),
        ("not a cursor", &token, reset()),
        // A cursor from before this peer started.
        ("1", &token, reset()),
        (&cursor, &unreachable, reset()),
    ] {
        let mut client = Client::connect(&mesh, cursor, token).await.unwrap();
        assert_eq!(client.until_ping().await, expected, "{cursor} {token}");
    }
}

#[tokio::test]
async fn peer_with_an_old_horizon_sends_no_ping() {
    let (a, _users) = peer("a", None).await;
    let (b, users) = peer("b", Some(&a)).await;
    users.invalidate("bob:1").acked(1).await.unwrap();
    let mut client = Client::caught_up(&b).await;
    b.wait_for(|_| b.horizon().age > Some(Duration::ZERO)).await;
    for (age_max, is_sent) in [(Duration::ZERO, false), (Duration::MAX, true)] {
        (client.events.horizon_age_max, client.events.ping_at) = (age_max, Instant::now());
        assert_eq!(client.events.take_ping(), is_sent);
    }
}

#[tokio::test]
async fn stream_ends_at_its_lifetime_and_when_the_peer_leaves() {
    let (mesh, _users) = peer("a", None).await;
    let mut client = Client::caught_up(&mesh).await;
    client.events.ends_at = Instant::now() + Duration::from_millis(20);
    assert_eq!(client.chunk().await, None);
    let mut client = Client::caught_up(&mesh).await;
    mesh.leave().await;
    assert_eq!(client.chunk().await, None);
    assert!(Client::connect(&mesh, "", "").await.is_none());
}

#[tokio::test]
async fn events_match_the_sample_that_the_browser_package_reads() {
    let (mesh, _users) = peer("a", None).await;
    let mut client = Client::caught_up(&mesh).await;
    client.events.token = format!("w1-{}", "1".repeat(48)).parse().unwrap();
    let mut changes = Changes::default();
    changes.keys.insert("ann:é\n".to_owned());
    changes.tags.insert("team:7".to_owned());
    let events = [("reset", None), ("invalidate", Some(&changes)), ("ping", None)];
    let text = events.map(|(kind, changes)| client.events.encode(kind, changes)).concat();
    let cursor = client.events.watch.cursor().unwrap().to_string();
    let sample = include_str!("../../../../js/tests/fixtures/events-1.txt");
    assert_eq!(text.replace(&cursor, "19b5e0c1a00"), sample);
}
