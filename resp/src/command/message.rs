//! `PING`, `PUBLISH` and `SPUBLISH`, which also run in transactions and scripts.

use weft::extension::PUBLISH_BYTES_MAX;

use super::args::{check_size, is};
use super::context::Context;
use super::error::Error;
use super::spec::Spec;
use crate::acl::Categories;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("ping", -1, Categories::CONNECTION, ping).fast(),
    Spec::new("publish", 3, Categories::PUBSUB, publish).fast(),
    Spec::new("spublish", 3, Categories::PUBSUB, publish).fast(),
];

fn ping(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    match args {
        [_] => cx.reply.status("PONG"),
        [_, message] => cx.reply.bulk(message),
        _ => return Err(Error::arity("ping")),
    }
    Ok(())
}

/// Runs on the leader, so that subscribers see the writes that preceded a message.
fn publish(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (channel, message) = (args[1], args[2]);
    let is_shard = is(args[0], "spublish");
    check_size(cx.keys, "channel and message", channel.len() + message.len(), PUBLISH_BYTES_MAX)?;
    cx.keys.publish(channel, is_shard, message);
    cx.reply.integer((cx.subscribers)(channel, is_shard));
    Ok(())
}
