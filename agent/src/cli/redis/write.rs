//! Writes keys, so that each appears whole or keeps its old value.

use std::mem::take;

use redis::{Arg, Cmd, Pipeline, RedisResult, ToRedisArgs, cmd, pipe};

use super::content::{Change, Content, Record};
use super::server::{PAGE_LEN, Server};

/// A command or transaction takes no further element beyond this size.
const PAGE_BYTES: usize = 1 << 20;
/// How long the temporary key of an interrupted copy stays.
const STAGING_TTL_SECONDS: u32 = 120;

pub(super) fn records(server: &mut Server, changes: &[Change<'_>]) -> RedisResult<()> {
    let (mut small, mut large) = (pipe(), Vec::new());
    for Change { key, new: record, .. } in changes {
        if let Content::String(value) = &record.content {
            small.cmd("SET").arg((key, value, ttl_ms(record).map(|ms| ("PX", ms))));
        } else if let Ok([page]) = <[_; 1]>::try_from(pages(server, key, &record.content)) {
            transaction(
                &mut small,
                [Cmd::del(key)].into_iter().chain(page).chain([expiry(key, record)]),
            );
        } else {
            large.push((key, record));
        }
    }
    server.pipeline::<()>(&small)?;
    for (key, record) in large {
        let staging = format!("weft-copy:{:016x}", rand::random::<u64>());
        // If the deletion fails too, the key expires.
        stage(server, staging.as_bytes(), key, record)
            .inspect_err(|_| drop(server.insist::<()>(&Cmd::del(&staging))))?;
    }
    Ok(())
}

/// Builds a large value under a temporary key, and then renames that.
fn stage(server: &mut Server, staging: &[u8], key: &[u8], record: &Record) -> RedisResult<()> {
    for (index, page) in pages(server, staging, &record.content).into_iter().enumerate() {
        // Renaming a key to itself fails if it has been evicted.
        if index > 0 {
            server.query::<()>(&Cmd::rename(staging, staging))?;
        }
        let expiry = cmd("EXPIRE").arg((staging, STAGING_TTL_SECONDS)).take();
        server.pipeline::<()>(transaction(&mut pipe(), page.into_iter().chain([expiry])))?;
    }
    let commands = [expiry(staging, record), Cmd::rename(staging, key)];
    server.pipeline::<()>(transaction(&mut pipe(), commands)).map(drop)
}

fn transaction(pipeline: &mut Pipeline, commands: impl IntoIterator<Item = Cmd>) -> &Pipeline {
    commands.into_iter().fold(pipeline.cmd("MULTI"), Pipeline::add_command).cmd("EXEC")
}

fn ttl_ms(record: &Record) -> Option<u64> {
    record.remaining().map(|remaining| remaining.as_millis().max(1) as u64)
}

pub(super) fn expiry(key: &[u8], record: &Record) -> Cmd {
    ttl_ms(record).map_or_else(|| Cmd::persist(key), |ms| cmd("PEXPIRE").arg((key, ms)).take())
}

/// Returns the commands that build a value, in groups that each fit in a transaction.
pub(super) fn pages(server: &Server, key: &[u8], content: &Content) -> Vec<Vec<Cmd>> {
    match content {
        Content::List(items) => additions("RPUSH", key, items.iter().map(|it| (it.len(), it))),
        Content::Set(members) => additions("SADD", key, members.iter().map(|it| (it.len(), it))),
        Content::Hash(all) => {
            additions("HSET", key, all.iter().map(|it| (it.0.len() + it.1.len(), it)))
        }
        Content::SortedSet(all) => {
            additions("ZADD", key, all.iter().map(|(it, score)| (it.len(), (score, it))))
        }
        Content::Stream(stream) => {
            let len = |arg: Arg<&[u8]>| if let Arg::Simple(bytes) = arg { bytes.len() } else { 0 };
            let commands = stream.commands(key, server.info.has_stream_counters()).into_iter();
            split(commands.map(|command| (command.args_iter().map(len).sum(), command)))
        }
        Content::String(value) => vec![vec![Cmd::set(key, value)]],
        Content::Unsupported(_) => Vec::new(),
    }
}

fn additions(
    name: &str,
    key: &[u8],
    elements: impl Iterator<Item = (usize, impl ToRedisArgs)>,
) -> Vec<Vec<Cmd>> {
    split(elements).into_iter().map(|page| vec![cmd(name).arg(key).arg(page).take()]).collect()
}

/// Splits items, each given after its size, into pages.
fn split<T>(items: impl Iterator<Item = (usize, T)>) -> Vec<Vec<T>> {
    let (mut pages, mut page, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (size, item) in items {
        if page.len() == PAGE_LEN || !page.is_empty() && bytes + size > PAGE_BYTES {
            pages.push(take(&mut page));
            bytes = 0;
        }
        bytes += size;
        page.push(item);
    }
    pages.push(page);
    pages
}
