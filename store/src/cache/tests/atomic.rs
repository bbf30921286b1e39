//! A queued write of several keys reaches the store whole, or not at all.

use std::time::Duration;

use tokio::time::sleep;

use super::faulty::{Faulty, drain, mesh};
use super::{Cache, counts};
use crate::Saved;

async fn queue(cache: &Cache, values: &[(&str, &str)]) {
    let values = values.iter().map(|&(key, value)| (key, Some(value.to_owned())));
    assert_eq!(cache.put_many(values).await.expect("the write is queued"), Saved::Owed);
}

/// Returns the stored values of the keys, each of which is one character.
async fn stored(store: &Faulty, keys: &str) -> String {
    let mut values = Vec::new();
    for key in keys.chars() {
        values.push(store.value(&key.to_string()).await.unwrap_or_else(|| "-".to_owned()));
    }
    values.join(" ")
}

#[tokio::test(start_paused = true)]
async fn queued_group_with_a_failing_key_is_not_applied_in_part() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10);
    store.state().is_down = true;
    queue(&users, &[("a", "1"), ("b", "bad")]).await;
    queue(&users, &[("c", "1"), ("d", "busy")]).await;
    queue(&users, &[("e", "1"), ("f", "1")]).await;
    queue(&users, &[("a", "2")]).await;
    store.state().is_down = false;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(stored(&store, "abcdef").await, "2 - - - 1 1");
    assert_eq!(counts(&mesh, ["owed_lost"]), [2]);
}

#[tokio::test(start_paused = true)]
async fn group_is_refused_whole() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 3);
    store.state().is_down = true;
    queue(&users, &[("a", "1"), ("b", "1")]).await;
    let group = ["c", "d"].map(|key| (key, Some("1".to_owned())));
    users.put_many(group).await.expect_err("the queue is full");
    store.state().is_down = false;
    drain(&users).await;
    assert_eq!(stored(&store, "abcd").await, "1 1 - -");
    assert_eq!(users.fetch("c").await.expect("the store is available"), None);
}

#[tokio::test(start_paused = true)]
async fn queued_group_replaces_only_the_writes_that_it_covers() {
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 5);
    store.state().is_down = true;
    queue(&users, &[("a", "0")]).await;
    for value in ["1", "2", "3"] {
        queue(&users, &[("a", value), ("b", value)]).await;
    }
    queue(&users, &[("b", "4"), ("c", "4")]).await;
    users.invalidate_all().await.expect("an open mesh");
    assert_eq!(users.fetch("b").await.expect("a queued value").as_deref(), Some("4"));
    store.state().is_down = false;
    drain(&users).await;
    assert_eq!(stored(&store, "abc").await, "3 4 4");
    assert_eq!(counts(&mesh, ["owed_lost"]), [0]);
}

#[tokio::test(start_paused = true)]
async fn queued_transfers_keep_the_total_after_every_store_call() {
    const ACCOUNTS: usize = 151;
    let (mesh, store) = (mesh().await, Faulty::default());
    let users = store.cache(&mesh, "users", 10_000);
    store.state().write_latency = Duration::from_millis(10);
    store.state().is_down = true;
    let mut balances = [0_i64; ACCOUNTS];
    for step in 0..400 {
        let from = step * step % ACCOUNTS;
        let to = (from + 1 + step % 97) % ACCOUNTS;
        balances[from] -= step as i64;
        balances[to] += step as i64;
        let values = [from, to].map(|at| (at.to_string(), Some(balances[at].to_string())));
        users.put_many(values).await.expect("the write is queued");
    }
    store.state().is_down = false;
    for _ in 0..1_000 {
        sleep(Duration::from_millis(5)).await;
        let mut found = [0_i64; ACCOUNTS];
        for (account, balance) in found.iter_mut().enumerate() {
            let value = store.value(&account.to_string()).await;
            *balance = value.map_or(0, |value| value.parse().expect("a number"));
        }
        assert_eq!(found.iter().sum::<i64>(), 0);
        if found == balances {
            return;
        }
    }
    panic!("the queue has not drained");
}
