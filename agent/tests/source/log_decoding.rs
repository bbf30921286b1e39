//! Transactions and messages that reach a follower in log mode in unusual forms.

use crate::harness::{Deployment, Entries, Mode, USERS, users};

#[test]
fn prepared_transaction_invalidates_when_it_commits() {
    let mut app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    app.database.restart_with(&["max_prepared_transactions = 2"]);
    assert_eq!(app.config.check().stderr, "");
    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&follower);
    cache.fill(&["1", "2"]);
    for id in [1, 2] {
        let delete = format!("DELETE FROM users WHERE id = {id}");
        app.database.write(&format!("BEGIN; {delete}; PREPARE TRANSACTION '{id}'"));
    }
    app.database.write("ROLLBACK PREPARED '2'");
    app.wait_for_notifications();
    assert!(cache.has("1"));
    app.invalidates(&cache, &["1", "#team:10"], || app.database.write("COMMIT PREPARED '1'"));
    assert!(cache.has("2"));
}

#[test]
fn streamed_transaction_invalidates_only_when_it_commits() {
    let schema = format!(
        "{USERS} CREATE TABLE unmapped (id int);
         ALTER ROLE follower SET logical_decoding_work_mem = '64kB'"
    );
    let (app, _follower, cache) = Deployment::followed_in(Mode::Log, &schema, &[users()]);
    let bulk = "INSERT INTO unmapped SELECT generate_series(1, 20000)";
    cache.fill(&["1", "2"]);
    let [mut committed, mut aborted] = [1, 2].map(|id| {
        let mut session = app.database.session("writer");
        // The rollback of a subtransaction is streamed too, and must not discard the mapped row.
        session.run(&format!(
            "BEGIN; DELETE FROM users WHERE id = {id}; SAVEPOINT s; {bulk}; ROLLBACK TO s; {bulk}"
        ));
        session
    });
    app.wait_for_notifications();
    app.database.wait_for("sum(stream_txns) >= 2 FROM pg_stat_replication_slots");
    aborted.run("ROLLBACK");
    app.wait_for_notifications();
    assert!(cache.has("1"));
    app.invalidates(&cache, &["1", "#team:10"], || committed.run("COMMIT"));
    assert!(cache.has("2"));
}

#[test]
fn messages_of_other_programs_are_ignored() {
    let (app, _follower, cache) = Deployment::followed_in(Mode::Log, USERS, &[users()]);
    for is_transactional in [true, false] {
        app.invalidates(&cache, &["1"], || {
            app.database.write(&format!(
                r"SELECT pg_logical_emit_message({is_transactional}, 'app', repeat('x', 20000000)),
                    pg_logical_emit_message({is_transactional}, '', '\xff00'::bytea);
                  UPDATE users SET name = 'a' WHERE id = 1"
            ));
        });
    }
}
