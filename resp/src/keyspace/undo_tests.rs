//! A rollback after random commands restores everything that clients and replicas can observe.

use weft_test_support::seeds::long_sweep;

use super::{Keyspace, Packing};
use crate::command::testing::Session;

/// `$` is a random key, `#` a random digit, and `@` a random database.
const TEMPLATES: &str = "SET $ #;SET $ # PX #00;INCR $;MSET $ # $ #;DEL $ $;PEXPIRE $ #00;\
    PERSIST $;RENAME $ $;COPY $ $ DB @ REPLACE;MOVE $ @;SELECT @;PUBLISH c #;HSET $ # # # # # #;\
    HDEL $ # #;HINCRBY $ # 1;SADD $ # # #;SREM $ # #;SPOP $ #;SMOVE $ $ #;SUNIONSTORE $ $ $;\
    RPUSH $ # # #;LPOP $ #;LINSERT $ BEFORE # #;LSET $ 0 #;LREM $ 0 #;LMOVE $ $ LEFT RIGHT;\
    SORT $ STORE $;ZADD $ # # # # # #;ZADD $ XX 1 #;ZREM $ # #;ZPOPMIN $ #;ZREMRANGEBYRANK $ 0 #;\
    ZUNIONSTORE $ 2 $ $";
const RARE_TEMPLATES: [&str; 3] = ["FLUSHDB", "FLUSHALL", "SWAPDB @ @"];

fn run_random(session: &mut Session, rng: &mut fastrand::Rng, count: usize, rare: &[&str]) {
    let templates: Vec<_> = TEMPLATES.split(';').chain(rare.iter().copied()).collect();
    for _ in 0..count {
        session.keys.packing =
            [Packing::Never, Packing::New, Packing::Always, Packing::Always][rng.usize(..4)];
        let template = templates[rng.usize(..templates.len())];
        let fill = |symbol| match symbol {
            '$' => rng.char('a'..='h'),
            '#' => rng.char('1'..='9'),
            '@' => rng.char('0'..='1'),
            other => other,
        };
        let command = String::from_iter(template.chars().map(fill));
        (0..rng.usize(1..=2)).for_each(|_| drop(session.run(&command)));
    }
}

/// Describes the whole state, including the order of elements.
fn describe(keys: &mut Keyspace) -> Vec<String> {
    keys.databases.iter_mut().for_each(|database| _ = database.fold_warm());
    let mut lines = Vec::new();
    for (db, database) in keys.databases.iter().enumerate() {
        lines.push(format!("{db} {:?} {}", keys.counts(db), database.stored_bytes));
        for record in database.table.iter() {
            let content = (record.key(), record.value(), record.metadata(), record.deadline);
            lines.push(format!("{db} {content:?}"));
        }
        lines.push(format!("{db} {:?}", database.folded));
        for (id, body) in &database.bodies {
            let mut owners = body.owners.to_vec();
            owners.sort();
            let mut line = format!("{db} {id} {owners:?}");
            let mut add = |name: &[u8], value: &[u8]| line += &format!("{name:?}{value:?}");
            body.contents.collection.elements().for_each_element(&mut add);
            line += &format!("{:?}", body.contents.overlay);
            lines.push(line);
        }
    }
    lines.sort();
    let (journal, touched) = (&keys.journal.batch, &keys.touched);
    lines.push(format!("{journal:?} {} {touched:?}", journal.bytes()));
    lines.push(format!("{} {} {:?}", keys.selected, keys.counters.expired, keys.emitted));
    lines
}

/// The limit of the journal must also bound what a script's loop keeps for its rollback.
#[test]
fn writes_that_replace_each_other_keep_one_step() {
    for (fill, edit) in [("RPUSH k a b", "LMOVE k k LEFT RIGHT"), ("PFADD k a", "PFADD k #")] {
        let mut session = Session::new();
        session.run(fill);
        session.keys.take_journal();
        let before = describe(&mut session.keys);
        session.keys.open_savepoint();
        (0..50).for_each(|index| drop(session.run(&edit.replace('#', &index.to_string()))));
        assert_eq!(session.keys.undo.len(), 1, "{edit}");
        session.keys.roll_back();
        assert_eq!(describe(&mut session.keys), before, "{edit}");
    }
}

#[test]
fn rollback_restores_the_state_after_random_commands() {
    for seed in long_sweep(0..2, 0..20) {
        let (mut session, mut rng) = (Session::new(), fastrand::Rng::with_seed(seed));
        // An event between two writes of a key keeps the second from replacing the first.
        if seed % 2 == 0 {
            session.keys.events = "KEA".parse().expect("valid classes");
        }
        // Large collections remove elements differently.
        for number in 0..600 {
            session.run(&format!("HSET a {number} 1"));
            session.run(&format!("SADD b {number}"));
            session.run(&format!("ZADD c 1 {number}"));
        }
        // These cross the limit for packing.
        (10..136).for_each(|number| drop(session.run(&format!("ZADD e 1 {number}"))));
        (10..136).for_each(|number| drop(session.run(&format!("HSET f {number} 1"))));
        (10..136).for_each(|number| drop(session.run(&format!("RPUSH g {number}"))));
        let header = session.keys.databases[0].table.get(b"b").expect("a set");
        let shared = super::Record::owned(b"d", header.value(), header.metadata(), header.deadline);
        session.keys.databases[0].insert(shared, 0);
        for round in 0..20 {
            session.keys.touched.drain(|_, _| {});
            session.events();
            run_random(&mut session, &mut rng, round, &[]);
            session.advance_ms(100);
            let before = describe(&mut session.keys);
            assert!(session.keys.open_savepoint());
            run_random(&mut session, &mut rng, 60, &RARE_TEMPLATES[..round % 4]);
            session.keys.roll_back();
            assert_eq!(describe(&mut session.keys), before, "seed {seed}, round {round}");
        }
    }
}
