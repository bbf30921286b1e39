//! Tests of the stream of client caches, and of confirmed invalidations.

use std::io::ErrorKind;
use std::time::Instant;

use super::*;
use crate::http::client_caches::ROUND_TIMEOUT;
use crate::http::limits::{CACHE_STREAMS_MAX, CONNECTIONS_MAX, INTENT_BYTES_MAX};

const STREAM: &str = "/v1/caches/events?namespaces=users+pages";

/// A client's stream, and the ID of its last event.
struct Client(Lines, String);

impl Client {
    fn connect(server: &Server, cursor: &str) -> Self {
        Self::with_header(server, &format!("Last-Event-ID: {cursor}"))
    }

    /// Connects as the client whose intents [`begin`] opens.
    fn writer(server: &Server) -> Self {
        let mut client = Self::with_header(server, "Weft-Client: writer");
        assert_eq!(client.next()["type"], "reset");
        client
    }

    fn with_header(server: &Server, header: &str) -> Self {
        let mut stream = server.connect();
        write!(stream, "GET {STREAM} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n")
            .expect("send");
        Self(Lines(BufReader::new(stream)), String::new())
    }

    fn caught_up(server: &Server) -> Self {
        let mut client = Self::connect(server, "");
        assert_eq!(client.next()["type"], "reset");
        assert_eq!(client.next()["may_cache"], true);
        client
    }

    fn next(&mut self) -> Value {
        self.1 = self.0.next_with_prefix("id: ");
        serde_json::from_str(&self.0.next_with_prefix("data: ")).expect("valid JSON")
    }

    /// Returns the next `count` changes, each with one text and however events divide them.
    fn changes(&mut self, count: usize) -> Vec<String> {
        let mut found = Vec::new();
        while found.len() < count {
            let event = self.next();
            assert_ne!(event["type"], "reset");
            found.extend(changes_of(&event));
        }
        found
    }
}

fn changes_of(event: &Value) -> Vec<String> {
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let mut found = Vec::new();
    for change in event["changes"].as_array().into_iter().flatten() {
        let head = format!("{} {}", text(&change["namespace"]), text(&change["kind"]));
        let texts = change["texts"].as_array().expect("a list");
        found.extend(texts.iter().map(|it| format!("{head} {}", text(it))));
        found.extend(texts.is_empty().then_some(head));
    }
    found
}

fn confirm(server: &Server, mut request: Value) {
    request["confirm"] = json!(true);
    let (code, response) = server.invalidate(&request);
    assert_eq!(code, 200, "{response}");
}

/// Opens an intent for the key that has the text of its ID.
fn begin(server: &Server, client: &str, id: u64) {
    let intent = json!({"id": id, "keys": [id.to_string()]});
    confirm(server, json!({"namespace": "users", "client": client, "begin": [intent]}));
}

/// Publishes one record of each kind that the sample has.
fn publish_sample(server: &Server) {
    let request = json!({"namespace": "users", "keys": ["42", "é\n"], "keys_hex": ["ff"],
        "tags": ["team:7"], "prefixes": ["eu/"], "patterns": ["us/*/a"]});
    confirm(server, request);
    confirm(server, json!({"namespace": "other", "keys": ["1"]}));
    confirm(server, json!({"namespace": "pages", "all": true}));
}

#[test]
fn cache_events_match_the_sample_that_the_node_package_reads() {
    let sample = include_str!("../../../../node/tests/fixtures/events-1.txt");
    let data = sample.lines().filter_map(|line| line.strip_prefix("data: "));
    let sample = Vec::from_iter(data.map(|it| serde_json::from_str::<Value>(it).unwrap()));
    let server = Server::start();
    let mut client = Client::connect(&server, "");
    assert_eq!([client.next(), client.next()], sample[..2]);
    let cursor = client.1.clone();
    publish_sample(&server);
    let expected = changes_of(&sample[2]);
    assert_eq!(client.changes(expected.len()), expected);

    // A client that resumes gets them in one event, and a ping only afterwards.
    let mut resumed = Client::connect(&server, &cursor);
    assert_eq!([&resumed.next(), &resumed.next()], [&sample[2], &sample[1]]);
}

#[test]
fn cache_events_clear_what_a_client_cannot_name() {
    let server = Server::start();
    let mut client = Client::caught_up(&server);
    let mesh = &server.mesh;
    mesh.publish("users", "1", "a message").blocking().unwrap();
    for (request, expected) in [
        (json!({"namespace": "users", "keys": ["1"], "soft": true}), "users key 1"),
        (json!({"namespace": "users", "keys": ["1"], "cascade": true}), "users all"),
    ] {
        confirm(&server, request);
        assert_eq!(client.changes(1), [expected]);
    }
    mesh.invalidate_prefix("pages", &"é".as_bytes()[..1]).blocking().unwrap();
    assert_eq!(client.changes(1), ["pages all"]);
    for cursor in ["not a cursor", "1"] {
        assert_eq!(Client::connect(&server, cursor).next()["type"], "reset", "{cursor}");
    }
}

#[test]
fn cache_events_reject_invalid_namespaces() {
    let server = Server::start();
    let many = vec!["a"; 257].join("+");
    for (names, expected) in [("", "not valid"), ("a++b", "not valid"), (&*many, "at most 256")] {
        let (code, body) = server.get(&format!("/v1/caches/events?namespaces={names}"));
        assert!(code == 400 && body["error"].as_str().unwrap().contains(expected), "{body}");
    }
}

#[test]
fn cache_stream_uses_only_its_own_namespaces() {
    let server = Server::start();
    let _client = Client::caught_up(&server);
    let is_unused =
        |name| server.get(&format!("/v1/consumers?namespace={name}")).1["unused"] == true;
    assert!(!is_unused("users"));
    // A search that reaches its time limit counts as a use, and is remembered.
    assert!(["a", "b", "c"].into_iter().any(is_unused));
}

#[test]
fn confirmed_invalidation_is_sent_to_clients_before_its_response() {
    let server = Server::start();
    let mut clients = [(); 4].map(|()| Client::caught_up(&server));
    clients.iter().for_each(|it| it.0.0.get_ref().set_nonblocking(true).unwrap());
    for key in 0..200 {
        let began_at = Instant::now();
        confirm(&server, json!({"namespace": "users", "keys": [format!("key {key}")]}));
        // The wait has a time limit, which a busy machine can reach.
        let may_be_late = began_at.elapsed() >= ROUND_TIMEOUT;
        for Client(Lines(stream), _) in &mut clients {
            let mut sent = String::new();
            assert_eq!(stream.read_to_string(&mut sent).unwrap_err().kind(), ErrorKind::WouldBlock);
            assert!(sent.contains(&format!("\"key {key}\"")) || may_be_late, "{key}: {sent}");
        }
    }
}

#[test]
fn invalidation_in_doubt_is_repeated_by_the_agent() {
    let server = Server::start();
    let mut client = Client::caught_up(&server);
    let mut request = json!({"namespace": "users", "keys": ["1"], "in_doubt": true});
    confirm(&server, request.clone());
    assert_eq!(client.changes(2)[..2], ["users key 1"; 2]);

    request["acked"] = json!(1);
    let (code, response) = server.invalidate(&request);
    assert!(code == 400 && response["error"].as_str().unwrap().contains("in_doubt"), "{response}");
}

#[test]
fn intents_invalidate_only_the_open_writes_of_a_client_that_has_gone() {
    let server = Server::start();
    let mut reader = Client::caught_up(&server);
    let writer = Client::writer(&server);
    // The second is sent again, as after a lost response.
    [1, 2, 2, 3].into_iter().for_each(|id| begin(&server, "writer", id));
    let others = json!([{"id": 4, "tags": ["t"]}, {"id": 5, "all": true}]);
    confirm(&server, json!({"namespace": "pages", "client": "writer", "begin": others}));
    confirm(&server, json!({"namespace": "users", "client": "writer", "keys": ["1"], "end": [1]}));
    confirm(&server, json!({"namespace": "users", "client": "writer", "end": [2, 99]}));
    assert_eq!(reader.changes(1), ["users key 1"]);

    drop(writer);
    let round = ["users key 3", "pages tag t", "pages all"];
    assert_eq!(reader.changes(6)[..6], [round, round].concat());
}

#[test]
fn intents_outlast_a_reconnection_but_need_a_stream() {
    let server = Server::start();
    let mut reader = Client::caught_up(&server);
    let first = Client::writer(&server);
    begin(&server, "writer", 1);
    let _second = Client::writer(&server);
    drop(first);
    begin(&server, "without a stream", 2);
    assert_eq!(reader.changes(2)[..2], ["users key 2"; 2]);
}

#[test]
fn intent_beyond_the_limit_is_put_in_doubt() {
    let server = Server::start();
    let mut reader = Client::caught_up(&server);
    let _writer = Client::writer(&server);
    // Each counts as a little more than 1 MiB.
    let keys = ["a", "b", "c", "d"].map(|letter| letter.repeat(65_536));
    let send = |namespace: &str, id: usize, end: &[usize]| {
        let begin = json!([{"id": id, "keys": keys}]);
        confirm(
            &server,
            json!({"namespace": namespace, "client": "writer", "begin": begin, "end": end}),
        );
    };
    (1..INTENT_BYTES_MAX >> 20).for_each(|id| send("other", id, &[]));
    send("users", 0, &[1]);
    assert!(reader.changes(1)[0].starts_with("users key a"));

    // The intent that has ended has made room.
    send("pages", 1, &[]);
    confirm(&server, json!({"namespace": "pages", "keys": ["last"]}));
    let mut changes = std::iter::repeat_with(|| reader.changes(1)).flatten();
    assert!(changes.find(|change| change.starts_with("pages")).unwrap() == "pages key last");
}

#[test]
fn intent_of_a_leaving_agent_clears_no_cache() {
    let mut leaving = Server::start();
    let _writer = Client::writer(&leaving);
    let mut watch = leaving.watch("?namespace=users");
    assert_eq!(watch.next()["type"], "hello");
    begin(&leaving, "writer", 1);
    leaving.leave();
    let record = watch.next();
    // A cascade would clear the caches of other agents' clients.
    assert_eq!(record["kind"], "key", "{record}");
}

#[test]
fn invalid_intents_change_nothing() {
    let server = Server::start();
    let mut reader = Client::caught_up(&server);
    let valid = json!({"id": 1, "keys": ["1"]});
    let many = json!({"id": 2, "keys": vec!["x"; INVALIDATE_KEYS_MAX - 1]});
    for (field, value, expected) in [
        ("client", json!(""), "client ID of 1 to 64"),
        ("client", json!("x".repeat(65)), "client ID of 1 to 64"),
        ("acked", json!(0), "cannot be combined"),
        ("zones", json!(1), "require acked"),
        ("begin", json!([valid, {"id": 2}]), "needs either"),
        ("begin", json!([valid, {"id": 2, "all": true, "keys": ["2"]}]), "needs either"),
        ("begin", json!([valid, {"id": 2, "keys": ["2"], "tags": ["", "t"]}]), "1 to 256"),
        ("begin", json!([valid, many]), "at most 10000"),
    ] {
        let mut request =
            json!({"namespace": "users", "keys": ["0"], "client": "a", "begin": [valid]});
        request[field] = value;
        let (code, response) = server.invalidate(&request);
        assert!(
            code == 400 && response["error"].as_str().unwrap().contains(expected),
            "{response}"
        );
    }
    // An intent of theirs would be in doubt before this one.
    begin(&server, "b", 3);
    assert_eq!(reader.changes(1)[0], "users key 3");
}

#[test]
fn cache_streams_have_their_own_limit_and_are_never_evicted() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: Some(4_096), ..limit }).unwrap();
    let server = Server::start();
    let mut clients = Vec::from_iter((0..CACHE_STREAMS_MAX).map(|_| Client::caught_up(&server)));
    let (code, response) = server.get(STREAM);
    assert_eq!(code, 503);
    assert!(response["error"].as_str().unwrap().contains("limit of 512 client"), "{response}");

    let idle = Vec::from_iter((0..2 * CONNECTIONS_MAX).map(|_| server.connect()));
    assert_eq!(server.watch("").next()["type"], "hello");
    confirm(&server, json!({"namespace": "users", "keys": ["1"]}));
    for client in &mut clients {
        assert_eq!(client.changes(1), ["users key 1"]);
    }
    drop(idle);
}

#[test]
fn stalled_client_delays_no_other_and_catches_up() {
    let server = Server::start();
    let [mut stalled, mut reading] = [(); 2].map(|()| Client::caught_up(&server));
    // Several times as much as the sockets buffer.
    let keys = Vec::from_iter((0..2_000).map(|number| format!("{number:01000}")));
    let expected = Vec::from_iter(keys.iter().map(|key| format!("users key {key}")));
    for (keys, expected) in keys.chunks(50).zip(expected.chunks(50)) {
        confirm(&server, json!({"namespace": "users", "keys": keys}));
        assert!(reading.changes(50) == expected);
    }
    assert!(stalled.changes(keys.len()) == expected);
}
