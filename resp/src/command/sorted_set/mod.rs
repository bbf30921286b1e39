//! Sorted-set commands.

mod bounds;
mod combine;
mod members;
mod output;
mod pop;
mod range;
#[cfg(test)]
mod tests;

use super::{Handler, KeyPositions, Spec, numkeys_at};
use crate::acl::Categories;

pub(super) const COMMANDS: &[Spec] = &[
    single_key("zadd", -4, members::zadd).grows().fast(),
    single_key("zincrby", 4, members::zincrby).grows().fast(),
    single_key("zrem", -3, members::zrem).write().fast(),
    single_key("zcard", 2, members::zcard).read().fast(),
    single_key("zscore", 3, members::zscore).read().fast(),
    single_key("zmscore", -3, members::zmscore).read().fast(),
    single_key("zrank", -3, members::zrank).read().fast(),
    single_key("zrevrank", -3, members::zrevrank).read().fast(),
    single_key("zrandmember", -2, members::zrandmember).read(),
    single_key("zscan", -3, members::zscan).read(),
    single_key("zrange", -4, range::zrange).read(),
    single_key("zrevrange", -4, range::zrevrange).read(),
    single_key("zrangebyscore", -4, range::zrangebyscore).read(),
    single_key("zrevrangebyscore", -4, range::zrevrangebyscore).read(),
    single_key("zrangebylex", -4, range::zrangebylex).read(),
    single_key("zrevrangebylex", -4, range::zrevrangebylex).read(),
    single_key("zcount", 4, range::zcount).read().fast(),
    single_key("zlexcount", 4, range::zlexcount).read().fast(),
    single_key("zremrangebyrank", 4, range::zremrangebyrank).write(),
    single_key("zremrangebyscore", 4, range::zremrangebyscore).write(),
    single_key("zremrangebylex", 4, range::zremrangebylex).write(),
    spec("zrangestore", -5, range::zrangestore).grows().keys(1, 2, 1),
    single_key("zpopmin", -2, pop::zpopmin).write().fast(),
    single_key("zpopmax", -2, pop::zpopmax).write().fast(),
    spec("bzpopmin", -3, pop::bzpopmin).write().fast().blocking().no_script().keys(1, -2, 1),
    spec("bzpopmax", -3, pop::bzpopmax).write().fast().blocking().no_script().keys(1, -2, 1),
    spec("zmpop", -4, pop::zmpop).write().keys_by(sources),
    spec("bzmpop", -5, pop::bzmpop).write().blocking().keys_by(|args| numkeys_at(args, 2)),
    spec("zunion", -3, combine::zunion).read().keys_by(sources),
    spec("zinter", -3, combine::zinter).read().keys_by(sources),
    spec("zdiff", -3, combine::zdiff).read().keys_by(sources),
    spec("zintercard", -3, combine::zintercard).read().keys_by(sources),
    spec("zunionstore", -4, combine::zunionstore).grows().keys_by(destination_and_sources),
    spec("zinterstore", -4, combine::zinterstore).grows().keys_by(destination_and_sources),
    spec("zdiffstore", -4, combine::zdiffstore).grows().keys_by(destination_and_sources),
];

const fn spec(name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec::new(name, arity, Categories::SORTEDSET, handler)
}

const fn single_key(name: &'static str, arity: i32, handler: Handler) -> Spec {
    spec(name, arity, handler).keys(1, 1, 1)
}

fn sources(args: &[&[u8]]) -> KeyPositions {
    numkeys_at(args, 1)
}

fn destination_and_sources(args: &[&[u8]]) -> KeyPositions {
    let mut positions = numkeys_at(args, 2);
    positions.insert(0, 1);
    positions
}
