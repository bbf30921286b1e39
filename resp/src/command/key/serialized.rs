//! `DUMP` and `RESTORE`.

use crate::command::args::{check_member, check_value_len, integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Keyspace, Ttl};
use crate::rdb::{self, Invalid, Loaded};

/// How many times the size of the largest request a compressed payload may expand to.
const EXPANSION_MAX: usize = 4;

#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Self, Error> {
        let (mut options, mut args, mut has_frequency) = (Self::default(), args.iter(), false);
        while let Some(name) = args.next() {
            let mut value = || integer(args.next().ok_or(Error::SYNTAX)?);
            if is(name, "replace") {
                options.replaces = true;
            } else if is(name, "absttl") {
                options.is_absolute = true;
            } else if is(name, "idletime") && !has_frequency {
                let invalid = Error::fixed("ERR Invalid IDLETIME value, must be >= 0");
                options.idle_seconds = Some(value()?.try_into().map_err(|_| invalid)?);
            } else if is(name, "freq") && options.idle_seconds.is_none() {
                let invalid = Error::fixed("ERR Invalid FREQ value, must be >= 0 and <= 255");
                u8::try_from(value()?).map_err(|_| invalid)?;
                has_frequency = true;
            } else {
                return Err(Error::SYNTAX);
            }
        }
        Ok(options)
    }
}

pub(super) fn dump(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.bulk_or_null(cx.keys.value(args[1]).map(rdb::dump).as_deref());
    Ok(())
}

pub(super) fn restore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, options, now_ms) = (args[1], Options::parse(&args[4..])?, cx.keys.now_ms());
    if !options.replaces && cx.keys.contains(key) {
        return Err(Error::fixed("BUSYKEY Target key name already exists."));
    }
    let expires_at = match integer(args[2])? {
        ..0 => return Err(Error::fixed("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        ttl => Some(if options.is_absolute { ttl } else { now_ms.saturating_add(ttl) }),
    };
    let bytes_max = cx.keys.value_bytes_max.saturating_mul(EXPANSION_MAX);
    let loaded = rdb::restore(args[3], bytes_max).map_err(refusal)?;
    check_sizes(cx.keys, &loaded)?;
    let existed = cx.keys.remove(key);
    cx.reply.ok();
    if expires_at.is_some_and(|at| at <= now_ms) {
        if existed {
            cx.keys.notify(Events::GENERIC, "del", key);
        }
        return Ok(());
    }
    match loaded {
        Loaded::String(value) => {
            cx.keys.set_string(key, &value, expires_at.map_or(Ttl::None, Ttl::At))
        }
        Loaded::Collection(collection) => cx.keys.restore(key, collection, expires_at),
    }
    cx.keys.set_idle_ms(key, options.idle_seconds.unwrap_or(0).saturating_mul(1_000));
    cx.keys.notify(Events::GENERIC, "restore", key);
    Ok(())
}

fn check_sizes(keys: &Keyspace, loaded: &Loaded) -> Result<(), Error> {
    let collection = match loaded {
        Loaded::String(value) => return check_value_len(keys, value.len()),
        Loaded::Collection(collection) => collection,
    };
    let mut result = Ok(());
    collection.elements().for_each_element(&mut |name, value| {
        if result.is_ok() {
            result = check_member(keys, name).and_then(|()| check_value_len(keys, value.len()));
        }
    });
    result
}

fn refusal(invalid: Invalid) -> Error {
    match invalid {
        Invalid::Checksum => Error::fixed("ERR DUMP payload version or checksum are wrong"),
        Invalid::Format => Error::fixed("ERR Bad data format"),
        Invalid::Unsupported(encoding) => Error::limit(format!(
            "ERR Bad data format: RDB type {encoding} is not supported; Weft has no {}",
            rdb::feature_of(encoding)
        )),
        Invalid::TooLarge => {
            Error::limit("ERR the value is too large for RESTORE; copy it with `weft redis import`")
        }
    }
}
