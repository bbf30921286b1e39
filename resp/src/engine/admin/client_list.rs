//! The subcommands of `CLIENT` that describe, close or unblock connections.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

use crate::command::args::{integer, is};
use crate::command::{Error, excerpt};
use crate::engine::Engine;
use crate::engine::client::{Activity, Client, ClientId, Ending, TrackingMode};
use crate::leader::Tally;
use crate::protocol::{Protocol, parse_i64};

/// A condition on a connection.
enum Filter<'a> {
    Ids(BTreeSet<u64>),
    Addr(&'a [u8]),
    LocalAddr(&'a [u8]),
    User(&'a [u8]),
    IsSubscribed(bool),
    /// Agents replicate over the mesh, so no connection is a master or a replica.
    IsReplication,
    OlderThan(Duration),
}

impl Filter<'_> {
    fn of_type(name: &[u8]) -> Result<Self, Error> {
        match excerpt(name).to_lowercase().as_str() {
            "normal" => Ok(Self::IsSubscribed(false)),
            "pubsub" => Ok(Self::IsSubscribed(true)),
            "master" | "replica" | "slave" => Ok(Self::IsReplication),
            _ => Err(Error::new(format!("ERR Unknown client type '{}'", excerpt(name)))),
        }
    }

    fn matches(&self, client: &Client, now: Duration) -> bool {
        match self {
            Self::Ids(numbers) => numbers.contains(&client.id.number),
            Self::Addr(addr) => client.addr.as_bytes() == *addr,
            Self::LocalAddr(addr) => client.local_addr.as_bytes() == *addr,
            Self::User(user) => client.user.as_bytes() == *user,
            Self::IsSubscribed(is_subscribed) => {
                (client.subscription_count() > 0) == *is_subscribed
            }
            Self::IsReplication => false,
            Self::OlderThan(age) => now.saturating_sub(client.connected_at) >= *age,
        }
    }
}

pub(super) fn is_blocked(client: &Client) -> bool {
    client.blocked.is_some() || matches!(client.activity, Activity::Syncing { .. })
}

pub(super) fn info(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let line = describe(&engine.clients[id], engine.now);
    engine.clients[id].output.reply.verbatim(&line);
    Ok(())
}

pub(super) fn list(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let lines = lines(engine, args)?;
    engine.survey(id, args, Tally::Lines(lines));
    Ok(())
}

/// Runs a subcommand for a client of another agent, which has checked its permissions.
pub(in crate::engine) fn answer_survey(engine: &mut Engine, args: &[&[u8]]) -> Option<Tally> {
    match args {
        [_, name, ..] if is(name, "list") => {
            let field = format!(" weft-agent={}\n", engine.name.replace([' ', '='], "_"));
            Some(Tally::Lines(lines(engine, args).ok()?.replace('\n', &field)))
        }
        [_, name, filters @ ..] if is(name, "kill") => {
            let target = *select(engine, &parse_kill_filters(engine, filters).ok()?.0).first()?;
            engine.close(target, Ending::Now);
            Some(Tally::Count(1))
        }
        [_, name, _, ..] if is(name, "unblock") => unblock_here(engine, args).ok(),
        _ => None,
    }
}

fn lines(engine: &Engine, args: &[&[u8]]) -> Result<String, Error> {
    let filter = match &args[2..] {
        [] => None,
        [option, name] if is(option, "type") => Some(Filter::of_type(name)?),
        [option, numbers @ ..] if is(option, "id") && !numbers.is_empty() => {
            let numbers = numbers.iter().map(|number| parse_i64(number).map(i64::cast_unsigned));
            Some(Filter::Ids(
                numbers.collect::<Option<_>>().ok_or(Error::fixed("ERR Invalid client ID"))?,
            ))
        }
        _ => return Err(Error::SYNTAX),
    };
    let ids = select(engine, filter.as_slice());
    Ok(ids.into_iter().map(|id| describe(&engine.clients[id], engine.now)).collect())
}

pub(super) fn kill(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (filters, skips_caller) = match args[2..] {
        [addr] => (vec![Filter::Addr(addr)], false),
        _ => parse_kill_filters(engine, &args[2..])?,
    };
    let mut ids = select(engine, &filters);
    // Only an ID is unique among agents. The clients of each have the same loopback addresses.
    if ids.is_empty() && filters.iter().any(|filter| matches!(filter, Filter::Ids(_))) {
        engine.survey(id, args, Tally::Count(0));
        return Ok(());
    }
    ids.retain(|&other| other != id || !skips_caller);
    let reply = &mut engine.clients[id].output.reply;
    match args[2..] {
        [_] if ids.is_empty() => return Err(Error::fixed("ERR No such client")),
        [_] => reply.ok(),
        _ => reply.integer(ids.len()),
    }
    for other in ids {
        engine.close(other, if other == id { Ending::AfterReply } else { Ending::Now });
    }
    Ok(())
}

pub(super) fn unblock(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let tally = unblock_here(engine, args)?;
    engine.survey(id, args, tally);
    Ok(())
}

fn unblock_here(engine: &mut Engine, args: &[&[u8]]) -> Result<Tally, Error> {
    let error = match args[3..] {
        [] => None,
        [reason] if is(reason, "timeout") => None,
        [reason] if is(reason, "error") => {
            Some(Error::fixed("UNBLOCKED client unblocked via CLIENT UNBLOCK"))
        }
        [_] => return Err(Error::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(Error::subcommand_syntax(args)),
    };
    let target = Filter::Ids([integer(args[2])?.cast_unsigned()].into());
    let was_blocked = select(engine, &[target]).first().is_some_and(|&target| {
        engine.unblock(target, error.as_ref()) || engine.interrupt_wait(target, error.as_ref())
    });
    Ok(Tally::Count(was_blocked.into()))
}

/// Returns the filters of `CLIENT KILL`, and whether the caller is spared.
fn parse_kill_filters<'a>(
    engine: &Engine,
    args: &[&'a [u8]],
) -> Result<(Vec<Filter<'a>>, bool), Error> {
    let (mut filters, mut skips_caller) = (Vec::new(), true);
    for pair in args.chunks(2) {
        let &[name, value] = pair else { return Err(Error::SYNTAX) };
        let positive = |what: &str| {
            let number = parse_i64(value).filter(|&number| number > 0).map(i64::cast_unsigned);
            number.ok_or_else(|| Error::new(format!("ERR {what} should be greater than 0")))
        };
        let filter = match excerpt(name).to_lowercase().as_str() {
            "id" => Filter::Ids([positive("client-id")?].into()),
            "addr" => Filter::Addr(value),
            "laddr" => Filter::LocalAddr(value),
            "type" => Filter::of_type(value)?,
            "maxage" => Filter::OlderThan(Duration::from_secs(positive("maxage")?)),
            "user" if engine.config.users.names().any(|user| user.as_bytes() == value) => {
                Filter::User(value)
            }
            "user" => return Err(Error::new(format!("ERR No such user '{}'", excerpt(value)))),
            "skipme" if is(value, "yes") || is(value, "no") => {
                skips_caller = is(value, "yes");
                continue;
            }
            _ => return Err(Error::SYNTAX),
        };
        // As in Redis, a repeated filter replaces the earlier one.
        filters.retain(|earlier| discriminant(earlier) != discriminant(&filter));
        filters.push(filter);
    }
    Ok((filters, skips_caller))
}

/// Returns the open connections that match every filter, oldest first.
fn select(engine: &Engine, filters: &[Filter<'_>]) -> Vec<ClientId> {
    let mut ids = engine.clients.select(|client| {
        client.ending != Ending::Now
            && filters.iter().all(|filter| filter.matches(client, engine.now))
    });
    ids.sort_unstable();
    ids
}

/// Returns a connection's line in `CLIENT LIST`.
///
/// redis-py requires several fields for buffers that do not exist here. They are zero.
fn describe(client: &Client, now: Duration) -> String {
    let Client { addr, local_addr, name, db, user, watches, library: (library, version), .. } =
        client;
    let (active_at, command) = client.last_command;
    let [age, idle] = [client.connected_at, active_at].map(|at| now.saturating_sub(at).as_secs());
    let [channels, patterns, shards] = client.subscriptions.each_ref().map(BTreeSet::len);
    let queue = client.transaction.as_ref().map(|transaction| &transaction.commands);
    let (queued, queued_bytes) = queue.map_or((-1, 0), |queue| (queue.len() as i64, queue.bytes()));
    let redirect = client
        .tracking
        .as_ref()
        .map_or(-1, |tracking| tracking.redirect.map_or(0, |id| id.number.cast_signed()));
    format!(
        "id={id} addr={addr} laddr={local_addr} name={name} age={age} idle={idle} flags={flags} \
         db={db} sub={channels} psub={patterns} ssub={shards} multi={queued} watch={watches} \
         qbuf={input} qbuf-free={spare} argv-mem=0 multi-mem={queued_bytes} obl=0 oll=0 \
         omem={output} tot-mem={total} cmd={command} user={user} redir={redirect} resp={resp} \
         lib-name={library} lib-ver={version}\n",
        id = client.id.number,
        flags = flags(client),
        input = client.input.len(),
        spare = client.input.capacity() - client.input.len(),
        output = client.output.len(),
        total = client.buffered_bytes(),
        resp = if client.output.reply.protocol == Protocol::Resp3 { 3 } else { 2 },
    )
}

fn flags(client: &Client) -> String {
    let mode = client.tracking.as_ref().map(|tracking| tracking.mode);
    let flags = [
        ('P', client.subscription_count() > 0),
        ('x', client.transaction.is_some()),
        ('b', is_blocked(client)),
        ('t', mode.is_some()),
        ('B', mode == Some(TrackingMode::Broadcast)),
        ('c', client.ending == Ending::AfterReply),
        ('e', client.is_no_evict),
        ('T', client.is_no_touch),
    ];
    let text: String =
        flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
    if text.is_empty() { "N".to_owned() } else { text }
}
