//! The `redis` library, through which scripts run commands.

use std::cell::RefCell;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Result, Table, Value};

use super::budget::Budget;
use super::convert::{self, tagged};
use super::native::{self, ErrorReply, Library, Settings};
use super::number::{as_number, format_general};
use crate::command::{self, Context, STRONG_KEYS_MAX, Usage};
use crate::keyspace::KEY_BYTES_MAX;
use crate::protocol::{Protocol, Reply};

/// The constants of the library. The version is the one that `HELLO` reports.
const VERSION: &str = "7.4.0";
const NUMBERS: [(&str, i32); 10] = [
    ("REDIS_VERSION_NUM", 0x07_04_00),
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// The commands that scripts can call in Redis but not here.
const UNSUPPORTED_COMMANDS: &str = "cluster command geoadd geodist geohash geopos georadius \
    georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore hexpire hexpireat \
    hexpiretime hpersist hpexpire hpexpireat hpexpiretime hpttl httl info lastsave lolwut \
    migrate pubsub slowlog wait";

/// The sandbox passes more arguments than this as their number and a table, because `mlua` cannot
/// take as many separate values as `unpack` can return.
pub(super) const SEPARATE_ARGUMENTS_MAX: i64 = 4_000;

/// One run of a script logs no more than this, so that a loop cannot flood the log.
const LOG_LINES_MAX: usize = 100;
const LOG_LINE_BYTES_MAX: usize = 1024;

/// The functions that need the calling client, and so exist only while a script runs.
pub(super) struct Caller<'a, 'cx> {
    pub(super) cx: RefCell<&'a mut Context<'cx>>,
    pub(super) budget: &'a Budget,
    pub(super) is_read_only: bool,
}

impl Caller<'_, '_> {
    pub(super) fn call(&self, lua: &Lua, args: MultiValue) -> Result<Value> {
        self.budget.check_time()?;
        let args = self.arguments(args)?;
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let Some(spec) = command::find(args[0]) else {
            if is_redis_command(args[0]) {
                self.budget.note_limit();
            }
            return ErrorReply::raise("ERR Unknown Redis command called from script");
        };
        if !spec.accepts_arity(args.len()) {
            return ErrorReply::raise("ERR Wrong number of args calling Redis command from script");
        }
        if !spec.allows_scripts() {
            return ErrorReply::raise("ERR This Redis command is not allowed from script");
        }
        if self.is_read_only && command::needs_leader(spec) {
            return ErrorReply::raise("ERR Write commands are not allowed from read-only scripts.");
        }
        let mut reply = Reply::new(Settings::of(lua).protocol);
        let mut cx = self.cx.borrow_mut();
        if let Some(keys) = &mut cx.effects.script_keys {
            // Both bounds exceed a strong database's limits, so the engine refuses what they cut.
            for key in spec.keys_in(&args) {
                if keys.len() <= STRONG_KEYS_MAX {
                    keys.insert(key[..key.len().min(KEY_BYTES_MAX)].into());
                }
            }
        }
        let started_at = (cx.clock)();
        let result = command::check_nested_isolation(cx.config, cx.keys.selected(), spec, &args)
            .and_then(|()| command::execute(&mut cx.with_reply(&mut reply), spec, &args));
        let usage = Usage::call((cx.clock)().saturating_sub(started_at), result.is_err());
        cx.effects.script_calls.entry(spec.name).or_default().add(usage);
        let exempt_bytes = cx.effects.extra_output_bytes;
        lua.set_memory_limit(self.budget.admit_reply(reply.bytes.len(), exempt_bytes))?;
        match result {
            Ok(()) => convert::read_reply(lua, self.budget, &mut reply.bytes.as_slice()),
            Err(error) if error.is_limit() => Err(self.budget.abort(error.text())),
            Err(error) => ErrorReply::raise(error.text()),
        }
    }

    /// Returns a command's error as a value. Exceeding a limit still raises an error.
    pub(super) fn pcall(&self, lua: &Lua, args: MultiValue) -> Result<Value> {
        self.call(lua, args).or_else(|error| match native::describe(&error) {
            (text, true) => tagged(lua, "err", text),
            (_, false) => Err(error),
        })
    }

    pub(super) fn is_allowed(&self, args: MultiValue) -> Result<bool> {
        let args = self.arguments(args)?;
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let Some(spec) = command::find(args[0]) else {
            return ErrorReply::raise("ERR Invalid command passed to redis.acl_check_cmd()");
        };
        if !spec.accepts_arity(args.len()) {
            return ErrorReply::raise("ERR Wrong number of args for redis.acl_check_cmd()");
        }
        Ok(command::admit(spec, &args, self.cx.borrow().permissions).is_ok())
    }

    /// Returns the command name and its arguments, of which there is at least the name.
    fn arguments(&self, values: MultiValue) -> Result<Vec<Vec<u8>>> {
        if values.is_empty() {
            let text = "ERR Please specify at least one argument for this redis lib call";
            return ErrorReply::raise(text);
        }
        let mut total_len = 0;
        let mut convert = |value: Value| {
            let bytes = match (&value, as_number(&value)) {
                (Value::String(string), _) => string.as_bytes().to_vec(),
                (_, Some(number)) => format_general(number, 17).into_bytes(),
                _ => {
                    let text = "ERR Lua redis lib command arguments must be strings or integers";
                    return ErrorReply::raise(text);
                }
            };
            // Lua stores a string once, however often it is passed.
            total_len += bytes.len();
            self.budget.check_len(total_len).map(|()| bytes)
        };
        if let (Some(&Value::Integer(count)), Some(Value::Table(table))) =
            (values.front(), values.get(1))
            && count > SEPARATE_ARGUMENTS_MAX
        {
            return (1..=count).map(|index| convert(table.raw_get(index)?)).collect();
        }
        values.into_iter().map(convert).collect()
    }
}

/// Creates the library without the functions of [`Caller`].
pub(super) fn install(lua: &Lua, budget: &Rc<Budget>) -> Result<Table> {
    let redis = Library::open(lua, budget, "redis")?;
    redis.table.set("REDIS_VERSION", VERSION)?;
    for (name, number) in NUMBERS {
        redis.table.set(name, number)?;
    }
    redis.define("error_reply", |lua, _, args: MultiValue| match &*args.into_vec() {
        [Value::String(text)] => tagged(lua, "err", with_error_code(&text.to_string_lossy())),
        _ => tagged(lua, "err", "ERR wrong number or type of arguments"),
    })?;
    redis.define("status_reply", |lua, _, args: MultiValue| match &*args.into_vec() {
        [Value::String(text)] => tagged(lua, "ok", text),
        _ => tagged(lua, "err", "ERR wrong number or type of arguments"),
    })?;
    redis.define("sha1hex", |lua, budget, args: MultiValue| {
        budget.check_time()?;
        let Ok([value]) = <[Value; 1]>::try_from(args.into_vec()) else {
            return ErrorReply::raise("ERR wrong number of arguments");
        };
        let mut hash = sha1_smol::Sha1::new();
        if let Some(text) = lua.coerce_string(value)? {
            hash.update(&text.as_bytes());
        }
        Ok(hash.digest().to_string())
    })?;
    redis.define("setresp", |lua, _, version: Option<f64>| {
        Settings::of(lua).protocol = match version {
            Some(2.0) => Protocol::Resp2,
            Some(3.0) => Protocol::Resp3,
            Some(_) => return ErrorReply::raise("ERR RESP version must be 2 or 3."),
            None => return ErrorReply::raise("ERR redis.setresp() requires one argument."),
        };
        Ok(())
    })?;
    redis.define("log", log)?;
    // The effects of a script are always replicated, so these two change nothing.
    redis.define("replicate_commands", |_, _, ()| Ok(true))?;
    redis.define("set_repl", |_, _, flags: Option<i64>| match flags {
        Some(0..=3) => Ok(()),
        Some(_) => ErrorReply::raise(
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        ),
        None => ErrorReply::raise("ERR redis.set_repl() requires two arguments."),
    })?;
    // There is no debugger, and these are the results outside a debugging session.
    redis.define("breakpoint", |_, _, ()| Ok(false))?;
    redis.define("debug", |_, _, ()| Ok(()))?;
    Ok(redis.table)
}

fn is_redis_command(name: &[u8]) -> bool {
    UNSUPPORTED_COMMANDS.split(' ').any(|known| command::args::is(name, known))
}

/// The first of several words is the error's code.
fn with_error_code(text: &str) -> String {
    let text = text.strip_prefix('-').unwrap_or(text).trim_end_matches(['\r', '\n']);
    if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") }
}

fn log(lua: &Lua, _: &Budget, (level, words): (Value, MultiValue)) -> Result<()> {
    if words.is_empty() {
        return ErrorReply::raise("ERR redis.log() requires two arguments or more.");
    }
    let level = match lua.coerce_number(level)?.map(|level| level as i64) {
        Some(level @ 0..=3) => level,
        Some(_) => return ErrorReply::raise("ERR Invalid debug level."),
        None => return ErrorReply::raise("ERR First argument must be a number (log level)."),
    };
    Settings::of(lua).logged_lines += 1;
    if Settings::of(lua).logged_lines > LOG_LINES_MAX {
        return Ok(());
    }
    let mut line = Vec::new();
    for word in words {
        if let Some(word) = lua.coerce_string(word)? {
            line.extend(word.as_bytes().iter().chain(b" ").take(LOG_LINE_BYTES_MAX - line.len()));
        }
    }
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    match level {
        3 => tracing::warn!(?text, "script log"),
        2 => tracing::info!(?text, "script log"),
        _ => tracing::debug!(?text, "script log"),
    }
    Ok(())
}
