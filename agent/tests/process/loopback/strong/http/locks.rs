//! Locks and their long polls on a standalone mesh.

use serde_json::{Value, json};
use weft_test_support::wait_until;

use super::{Standalone, assert_error, put, with};
use crate::support::TIMEOUT;

fn owner(number: u8) -> Value {
    json!({"owner": format!("{number:032x}")})
}

/// Returns a request for the lock `job` that outlasts any test.
fn request(number: u8) -> Value {
    with(owner(number), json!({"name": "job", "ttl_ms": 300_000, "value": number.to_string()}))
}

fn waiting(body: Value, wait_ms: u64) -> Value {
    with(body, json!({"wait_ms": wait_ms}))
}

#[test]
fn release_hands_the_lock_to_the_first_waiter() {
    let Standalone { api, _runtime } = Standalone::start();
    let first = api.ok("locks/acquire", &request(1));
    assert_eq!(first["state"], "held");
    assert_eq!(api.ok("locks/renew", &owner(1)), first);
    assert_eq!(api.ok("locks/acquire", &request(2)), json!({"schema": 1, "state": "absent"}));
    let fenced = with(put("a", "1"), json!({"when": [{"lock": "job", "token": first["token"]}]}));
    api.ok("txn", &fenced);

    let acquiring = api.send("POST", "locks/acquire", &waiting(request(2), 60_000).to_string());
    wait_until("the request is queued", TIMEOUT, || api.get("locks?name=job").1["waiters"] == 1);
    assert_eq!(api.ok("locks/acquire", &waiting(request(3), 0))["state"], "waiting");
    for path in ["locks/renew", "locks/wait"] {
        assert_eq!(api.ok(path, &waiting(owner(3), 1))["state"], "waiting");
    }
    let third = api.send("POST", "locks/wait", &waiting(owner(3), u64::MAX).to_string());

    assert_eq!(api.ok("locks/release", &owner(1)), first);
    let (_, second) = acquiring.json();
    assert!(second["token"].as_u64() > first["token"].as_u64(), "{second}");
    assert_eq!(api.post("txn", &fenced).0, 409);
    assert_eq!(api.ok("locks/renew", &owner(1))["state"], "absent");
    api.ok("locks/release", &owner(2));
    assert_eq!(third.json().1["state"], "held");
}

#[test]
fn observer_gets_the_next_holder_or_the_unchanged_state() {
    let Standalone { api, _runtime } = Standalone::start();
    let free = json!({"schema": 1, "held": false, "token": 0, "waiters": 0});
    assert_eq!(api.get("locks?name=job&after=0&wait_ms=1"), (200, free));
    let observer = api.send("GET", "locks?name=job&after=0", "");
    let token = api.ok("locks/acquire", &request(1))["token"].clone();
    let held = json!({"schema": 1, "held": true, "token": token, "value": "1", "waiters": 0});
    assert_eq!(observer.json(), (200, held));
}

#[test]
fn lock_expires_unless_its_caller_renews_it() {
    let Standalone { api, _runtime } = Standalone::start();
    api.ok("locks/acquire", &with(request(1), json!({"ttl_ms": 2_000})));
    assert_eq!(api.ok("locks/acquire", &waiting(request(2), 60_000))["state"], "held");
    assert_eq!(api.ok("locks/renew", &owner(1))["state"], "absent");
}

#[test]
fn acquire_stops_waiting_before_its_request_expires() {
    let Standalone { api, _runtime } = Standalone::start();
    api.ok("locks/acquire", &request(1));
    let short = with(request(2), json!({"ttl_ms": 3_000, "wait_ms": 60_000}));
    assert_eq!(api.ok("locks/acquire", &short)["state"], "waiting");
}

#[test]
fn commands_succeed_at_the_limit_on_waits() {
    let Standalone { api, _runtime } = Standalone::start();
    let token = api.ok("locks/acquire", &request(1))["token"].clone();
    let path = format!("locks?name=job&after={token}&wait_ms=60000");
    // A probe can displace an observer, so add observers until the probe is refused.
    let mut observers: Vec<_> = (0..47).map(|_| api.send("GET", &path, "")).collect();
    wait_until("all slots are taken", TIMEOUT, || {
        observers.push(api.send("GET", &path, ""));
        api.post("locks/wait", &waiting(owner(1), 1)).0 == 503
    });
    assert_eq!(api.ok("locks/acquire", &waiting(request(2), 60_000))["state"], "waiting");
    api.ok("txn", &put("a", "1"));
    api.ok("locks/release", &owner(1));
    let served = observers.into_iter().map(|it| it.json().0).filter(|it| *it == 200);
    assert!(served.count() >= 48);
}

#[test]
fn invalid_lock_requests_are_rejected() {
    let Standalone { api, _runtime } = Standalone::start();
    for (path, body, words) in [
        ("locks/acquire", with(request(1), json!({"owner": "me"})), "32 random"),
        ("locks/acquire", with(request(1), json!({"name": ""})), "1 to 1024"),
        ("locks/acquire", with(request(1), json!({"ttl_ms": 10})), "2s to 300s"),
        ("locks/acquire", with(request(1), json!({"value_hex": "00"})), "exactly one"),
        ("locks/wait", owner(1), "wait_ms is required"),
        ("locks/release", waiting(owner(1), 1), "omit wait_ms"),
    ] {
        assert_error(&api.post(path, &body), (400, "invalid"), words);
    }
    assert_error(&api.get("locks?name=job&wait_ms=1"), (400, "invalid"), "requires after");
    assert_error(&api.get("locks?name="), (400, "invalid"), "1 to 1024");
    let uuid = with(request(1), json!({"owner": "00000000-0000-0000-0000-00000000000A"}));
    assert_eq!(api.ok("locks/acquire", &uuid), api.ok("locks/release", &owner(10)));
}
