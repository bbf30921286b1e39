//! Stream histories and payloads that the general sequences rarely or never produce.

use std::fmt::Write as _;

use crate::client::Value;
use crate::generate::Command;
use crate::reference::Reference;
use crate::servers::Servers;
use crate::{Outcome, Pair, check_seeds};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Replaces Weft's key `s` with the reference's.
fn migrate(pair: &mut Pair) -> Outcome<Value> {
    let Value::Bulk(payload) = pair.redis.call(&["DUMP", "s"])? else { panic!("no stream") };
    Ok(pair.weft.call_binary(&[b"RESTORE", b"s", b"0", &payload, b"REPLACE"])?)
}

#[test]
fn lag_agrees_with_redis_8_after_every_step() {
    check_seeds(&Servers::start(Reference::Redis8), 0..16, |servers, seed, transcript| {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut lines = vec!["DEL s".to_owned(), "XGROUP CREATE s g 0 MKSTREAM".to_owned()];
        for step in 1..50_u32 {
            let (id, count) = (step.saturating_sub(rng.u32(..8)), rng.u32(..4));
            lines.push(match rng.u8(..16) {
                0 | 1 => format!("XTRIM s MAXLEN {count}"),
                2 | 3 => format!("XDEL s {id}"),
                4 => format!("XGROUP SETID s g {id} ENTRIESREAD {}", rng.i32(-1..6)),
                5 => format!("XSETID s {id}"),
                6..9 => format!("XREADGROUP GROUP g c{step} COUNT {count} STREAMS s >"),
                _ => format!("XADD s {step} f v"),
            });
            lines.push("XINFO GROUPS s".to_owned());
        }
        writeln!(transcript, "{}", lines.join("\n"))?;
        let commands = Vec::from_iter(lines.iter().map(|line| Command::new(&words(line))));
        Pair::connect(servers, servers.leader, "2")?.pipeline(&commands).map(drop)
    });
}

#[test]
fn items_at_the_bounds_of_a_listpack_trailer_are_restored() -> Outcome {
    for reference in [Reference::Redis7, Reference::Redis8, Reference::Valkey] {
        let servers = Servers::start(reference);
        let mut pair = Pair::connect(&servers, servers.leader, "2")?;
        for len in [125, 126, 16_377, 16_378, 16_379, 2_097_146] {
            pair.call(&["DEL", "s"])?;
            pair.redis.call(&["XADD", "s", "1-1", "f", &"x".repeat(len), "g", "h"])?;
            assert_eq!(migrate(&mut pair)?.text(), "+OK", "{reference:?}, {len} bytes");
            assert!(pair.call(&words("XRANGE s - +")).is_ok(), "{reference:?}, {len} bytes");
        }
    }
    Ok(())
}

#[test]
fn entries_released_by_xnack_can_be_claimed_after_a_restore() -> Outcome {
    let servers = Servers::start(Reference::Redis8);
    let mut pair = Pair::connect(&servers, servers.leader, "2")?;
    let setup = "XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XGROUP CREATE s g 0;XGROUP CREATE s h 0;\
        XREADGROUP GROUP g a STREAMS s >;XNACK s g FAIL IDS 1 3-0;XNACK s g FATAL IDS 1 1-0";
    setup.split(';').try_for_each(|line| pair.redis.call(&words(line)).map(drop))?;
    assert_eq!(migrate(&mut pair)?.text(), "+OK");
    assert_eq!(pair.call(&words("XAUTOCLAIM s g b 9000000 0"))?.items()[1].items().len(), 2);
    pair.call(&words("XINFO STREAM s FULL"))?;

    pair.redis.call(&words("XADD s IDMP producer 1 * f v"))?;
    assert!(migrate(&mut pair)?.text().contains("Weft has no idempotent producers"));
    Ok(())
}
