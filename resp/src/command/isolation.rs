//! Refuses the commands that a strong database cannot run, that reach across its boundary, or that
//! use a database on whose namespace the agents disagree.

use super::args::{database, is};
use super::error::Error;
use super::spec::Spec;
use crate::acl::Categories;
use crate::config::{Config, DATABASES, DatabaseSet};
use crate::keyspace::{CHANNEL_DATABASE, SHARD_CHANNEL_DATABASE};

/// The most keys in one request to a strong database. Its transaction has two more operations.
pub(crate) const STRONG_KEYS_MAX: usize = 126;

/// Refuses a command that runs in database `selected` if it would use one of `foreign`.
pub(super) fn check_namespaces(
    foreign: DatabaseSet,
    selected: usize,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<(), Error> {
    if foreign == DatabaseSet::default() {
        return Ok(());
    }
    let named = |arg: &[u8]| database(arg).ok();
    let used: Vec<usize> = match spec.name {
        "flushall" => (0..DATABASES).collect(),
        "swapdb" => args[1..].iter().filter_map(|arg| named(arg)).collect(),
        "move" => named(args[2]).into_iter().chain([selected]).collect(),
        "copy" => {
            let options = args[3..].windows(2).filter(|pair| is(pair[0], "db"));
            options.filter_map(|pair| named(pair[1])).chain([selected]).collect()
        }
        "publish" => vec![CHANNEL_DATABASE],
        "spublish" => vec![SHARD_CHANNEL_DATABASE],
        _ if spec.is(Categories::READ) || spec.is_write() => vec![selected],
        _ => Vec::new(),
    };
    used.into_iter().find(|&db| foreign.contains(db)).map_or(Ok(()), |db| {
        Err(Error::limit(format!(
            "{} {db} is another namespace on the leader than on this agent; give all agents the \
             same --resp-database",
            super::Refusal::Mismatch.text()
        )))
    })
}

/// Returns whether a command works on all keys of the selected database.
pub(crate) fn covers_database(spec: &Spec) -> bool {
    matches!(spec.name, "keys" | "scan" | "dbsize" | "randomkey" | "flushdb")
}

/// Checks a command that a client runs in database `db`. Its arity must be acceptable.
pub(crate) fn check_isolation(
    config: &Config,
    db: usize,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<(), Error> {
    let strong = &config.strong_databases;
    let crosses = |other: &[u8]| database(other).is_ok_and(|other| config.separates(db, other));
    let has_option = |first: usize, name: &str, test: &dyn Fn(&[u8]) -> bool| {
        args[first..].windows(2).any(|pair| is(pair[0], name) && test(pair[1]))
    };
    let is_pattern = |arg: &[u8]| arg.contains(&b'*');
    let problem = match spec.name {
        "move" if crosses(args[2]) => "MOVE cannot cross the boundary of a strong database",
        "copy" if has_option(3, "db", &crosses) => {
            "COPY cannot cross the boundary of a strong database"
        }
        "swapdb" if strong[db] || args[1..].iter().any(|arg| crosses(arg)) => {
            "SWAPDB cannot name a strong database, or run while one is selected"
        }
        "flushall" if strong.contains(&true) => {
            "FLUSHALL cannot include a strong database; use FLUSHDB in each database"
        }
        "sort" | "sort_ro"
            if strong[db] && ["by", "get"].iter().any(|name| has_option(2, name, &is_pattern)) =>
        {
            "SORT cannot use BY or GET patterns in a strong database; use a script"
        }
        _ => return Ok(()),
    };
    Err(Error::limit(format!("ERR {problem}")))
}

/// Like [`check_isolation`], for a command in a transaction or a script.
pub(crate) fn check_nested_isolation(
    config: &Config,
    db: usize,
    spec: &Spec,
    args: &[&[u8]],
) -> Result<(), Error> {
    if spec.name == "select" && database(args[1]).is_ok_and(|other| config.separates(db, other)) {
        return Err(Error::limit(
            "ERR a transaction or script cannot enter or leave a strong database; SELECT it first",
        ));
    }
    if config.strong_databases[db] && (covers_database(spec) || spec.name.ends_with("publish")) {
        return Err(Error::limit(format!(
            "ERR {} cannot be part of a transaction or script in a strong database; send it on \
             its own",
            spec.name.to_uppercase()
        )));
    }
    check_isolation(config, db, spec, args)
}
