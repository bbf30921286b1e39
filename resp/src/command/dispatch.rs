//! Runs a data command, after the checks that all of them share.

use super::args::{check_len, check_value_len, is};
use super::context::Context;
use super::error::Error;
use super::isolation::check_namespaces;
use super::spec::Spec;
use crate::acl::{Categories, Permissions};
use crate::config::{Config, Eviction};
use crate::keyspace::{KEY_BYTES_MAX, Keyspace};

/// The most bytes of writes that may wait for the mesh before further ones are refused. The engine
/// pauses clients far earlier, so only a single script or transaction can reach this.
const JOURNAL_BYTES_MAX: usize = 256 << 20;
/// Removals may exceed the memory limit by this part of it, so that consumers can drain queues.
const REMOVAL_MARGIN_DIVISOR: usize = 16;

/// Returns whether a command must run on the leader.
pub(crate) fn needs_leader(spec: &Spec) -> bool {
    spec.is_write() || spec.is(Categories::PUBSUB)
}

/// Checks the arity of a command, and that the user may run it.
pub(crate) fn admit<H: Copy>(
    spec: &Spec<H>,
    args: &[&[u8]],
    permissions: &Permissions,
) -> Result<(), Error> {
    if !spec.accepts_arity(args.len()) {
        return Err(Error::arity(spec.name));
    }
    if !spec.subcommands.is_empty() {
        let mut all = spec.subcommands.iter().chain(&[("help", 2, "")]);
        let &(name, arity, _) =
            all.find(|it| is(args[1], it.0)).ok_or_else(|| Error::unknown_subcommand(args))?;
        if !Spec::with_handler(name, arity, Categories::NONE, ()).accepts_arity(args.len()) {
            return Err(Error::arity(&format!("{}|{name}", spec.name)));
        }
    }
    if permissions.is_unrestricted() {
        return Ok(());
    }
    if !permissions.allows_command(spec.name, args.get(1).copied(), spec.categories()) {
        let name = spec.name;
        return Err(Error::new(format!(
            "NOPERM this user has no permissions to run the '{name}' command"
        )));
    }
    if !spec.keys_in(args).all(|key| permissions.allows_key(key)) {
        return Err(Error::fixed(
            "NOPERM this user has no permissions to access one of the keys used as arguments",
        ));
    }
    let channels = match spec.name {
        "publish" | "spublish" => &args[1..2],
        "subscribe" | "psubscribe" | "ssubscribe" => &args[1..],
        _ => &[],
    };
    let is_pattern = spec.name == "psubscribe";
    if !channels.iter().all(|channel| permissions.allows_channel(channel, is_pattern)) {
        return Err(Error::fixed(
            "NOPERM this user has no permissions to access one of the channels used as arguments",
        ));
    }
    Ok(())
}

/// Runs a command. After an error, the reply is unchanged.
pub(crate) fn execute(cx: &mut Context<'_>, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
    admit(spec, args, cx.permissions)?;
    if !spec.subcommands.is_empty() && is(args[1], "help") {
        cx.reply.array(spec.subcommands.len());
        for (name, _, syntax) in spec.subcommands {
            let words = format!("{} {name}", spec.name).to_uppercase();
            cx.reply.status(format!("{words} {syntax}").trim_end());
        }
        return Ok(());
    }
    check_namespaces(cx.effects.foreign_databases, cx.keys.selected(), spec, args)?;
    if needs_leader(spec) {
        admit_write(cx, spec, args)?;
    }
    let (start, is_read) = (cx.reply.bytes.len(), spec.is(Categories::READ));
    cx.keys.counts_lookups = is_read;
    let is_guarded = may_lose_data(cx, spec, args) && cx.keys.open_savepoint();
    let mut result = (spec.handler)(cx, args);
    if !(cx.effects.commits_later && cx.keys.may_postpone_commit()) {
        cx.keys.commit();
        if spec.is_write() {
            cx.keys.fold_edited();
        }
    }
    // An error would hide that a write took effect. Its client is disconnected instead.
    if result.is_ok() && (is_guarded || !spec.is_write()) && cx.reply_is_full() {
        if is_guarded {
            cx.keys.roll_back();
        }
        let max = cx.effects.output_bytes_max(cx.config);
        result = Err(Error::limit(format!(
            "ERR the reply exceeds the output limit of {max} bytes; request less at a time"
        )));
    }
    if is_guarded {
        cx.keys.release_savepoint();
    }
    if result.is_err() {
        cx.reply.bytes.truncate(start);
    } else if is_read && let Some(read_keys) = &mut cx.effects.read_keys {
        read_keys.extend(spec.keys_in(args).map(Box::from));
    }
    result
}

/// Returns whether a command may remove more than its reply can deliver.
fn may_lose_data(cx: &Context<'_>, spec: &Spec, args: &[&[u8]]) -> bool {
    let returns_old = || {
        spec.name == "getset" || spec.name == "set" && args[3..].iter().any(|arg| is(arg, "get"))
    };
    // The entries that a stream delivers stay in it.
    if !spec.is_write() || spec.is(Categories::STREAM) || spec.is_growing() && !returns_old() {
        return false;
    }
    // The elements of a packed collection are larger in a reply than in memory.
    let bytes = 4 * spec.keys_in(args).filter_map(|key| cx.keys.memory_usage(key)).sum::<usize>();
    cx.reply.bytes.len() + bytes > cx.effects.output_bytes_max(cx.config)
}

fn admit_write(cx: &mut Context<'_>, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
    if let Some(refusal) = &cx.effects.write_refusal {
        return Err(refusal.clone());
    }
    if args.iter().any(|arg| arg.len() > KEY_BYTES_MAX) {
        spec.keys_in(args).try_for_each(|key| check_len("key", key.len(), KEY_BYTES_MAX))?;
        args.iter().try_for_each(|arg| check_value_len(cx.keys, arg.len()))?;
    }
    if cx.keys.journal_bytes() > JOURNAL_BYTES_MAX {
        return Err(Error::limit(format!(
            "OOM the script or transaction has written more than {JOURNAL_BYTES_MAX} bytes; split it"
        )));
    }
    if spec.is_growing() { admit_growth(cx) } else { admit_removal(cx, spec, args) }
}

/// Applies the memory limit to a command that removes elements, if that takes further memory.
fn admit_removal(cx: &mut Context<'_>, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
    if spec.edits_elements()
        && let Some((max_bytes, _)) = memory_limit(cx.keys, cx.config)
        && cx.keys.used_bytes() > max_bytes
        && spec.keys_in(args).any(|key| cx.keys.grows_by_removal(key))
        && admit_growth(cx).is_err()
        && cx.keys.used_bytes().saturating_sub(max_bytes) > max_bytes / REMOVAL_MARGIN_DIVISOR
    {
        return Err(Error::limit(format!(
            "{} Removing packed elements takes memory while another leader may exist; delete the \
             whole key, start the missing agent or raise --resp-maxmemory",
            super::Refusal::Full.text()
        )));
    }
    Ok(())
}

/// Applies the memory limit to a command that adds data.
pub(super) fn admit_growth(cx: &mut Context<'_>) -> Result<(), Error> {
    if !cx.effects.has_room && !cx.config.strong_databases[cx.keys.selected()] {
        return make_room(cx.keys, cx.config);
    }
    Ok(())
}

/// Returns the memory limit and the policy in effect, if there is a limit.
pub(crate) fn memory_limit(keys: &Keyspace, config: &Config) -> Option<(usize, Eviction)> {
    let own_limit = config.max_memory.map(|max_bytes| (max_bytes, config.eviction));
    keys.agreed_limit.or(own_limit).filter(|&(max_bytes, _)| max_bytes < usize::MAX)
}

/// Evicts keys as configured, and fails if the databases still exceed the memory limit.
pub(crate) fn make_room(keys: &mut Keyspace, config: &Config) -> Result<(), Error> {
    let Some((max_bytes, policy)) = memory_limit(keys, config) else { return Ok(()) };
    // A transaction or script must not lose keys that it has read or written.
    let policy = if keys.has_savepoint() { Eviction::NoEviction } else { policy };
    if !keys.make_room(max_bytes, policy) {
        return Err(Error::limit(super::Refusal::Full.text()));
    }
    Ok(())
}
