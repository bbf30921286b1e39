//! Lua scripting: `EVAL` and `SCRIPT`.
//!
//! Scripts run one at a time in a shared Lua 5.1 interpreter. They cannot reach the host or each
//! other, and their time and memory are limited. One that reaches a limit is rolled back.

mod budget;
mod cache;
mod compile;
mod convert;
mod interpreter;
mod library;
mod native;
mod number;
mod redis;
mod shebang;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::time::Duration;

use self::cache::Cache;
use self::interpreter::{Interpreter, Invocation};
use self::shebang::Script;
use crate::command::{Context, Error, args};
use crate::protocol::Reply;

const HELP: [&str; 11] = [
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Report which of the scripts are cached.",
    "FLUSH [ASYNC|SYNC]",
    "    Empty the script cache.",
    "KILL",
    "    Has no effect, because the server aborts a script at its time limit.",
    "LOAD <script>",
    "    Compile and cache a script, and return its SHA-1 digest.",
    "HELP",
    "    Print this help.",
];

/// The script cache and the interpreter.
pub(crate) struct Scripts {
    timeout: Duration,
    memory_bytes: usize,
    cache: Cache,
    /// Created on demand. It can be dropped between scripts, since `cache` has their sources.
    interpreter: Option<Interpreter>,
}

impl Scripts {
    pub(crate) fn new(timeout: Duration, memory_bytes: usize) -> Self {
        Self { timeout, memory_bytes, cache: Cache::default(), interpreter: None }
    }

    /// Runs `EVAL source numkeys [key ...] [arg ...]` and writes its result to `cx.reply`.
    pub(crate) fn eval(
        &mut self,
        cx: &mut Context<'_>,
        args: &[&[u8]],
        is_read_only: bool,
    ) -> Result<(), Error> {
        let [_, source, key_count, rest @ ..] = args else {
            return Err(Error::arity("eval"));
        };
        let key_count = usize::try_from(args::integer(key_count)?)
            .map_err(|_| Error::new("ERR Number of keys can't be negative"))?;
        let (keys, arguments) = rest
            .split_at_checked(key_count)
            .ok_or_else(|| Error::new("ERR Number of keys can't be greater than number of args"))?;
        let sha = self.load(source)?;
        let script = Script::parse(source)?;
        if is_read_only && script.declares_writes == Some(true) {
            return Err(Error::new(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        let is_read_only = is_read_only || script.declares_writes == Some(false);
        let invocation = Invocation { sha: &sha, body: script.body, keys, arguments, is_read_only };

        let (database, reply_len) = (cx.keys.selected(), cx.reply.bytes.len());
        // In a transaction, the error of a limit makes the engine roll back all of it.
        let is_outermost = cx.keys.open_savepoint();
        cx.effects.is_in_script = true;
        let result = self.with_interpreter(|interpreter| interpreter.run(cx, &invocation));
        cx.effects.is_in_script = false;
        if is_outermost && result.as_ref().is_err_and(Error::is_limit) {
            cx.keys.roll_back();
        } else if is_outermost {
            cx.keys.release_savepoint();
        }
        cx.keys.select(database);
        // A blocking command that finds nothing must not make the whole script run again.
        cx.effects.block = None;
        if result.is_err() {
            cx.reply.bytes.truncate(reply_len);
        }
        result
    }

    /// Compiles and caches a script, and returns its SHA-1 digest.
    pub(crate) fn load(&mut self, source: &[u8]) -> Result<String, Error> {
        let sha = sha1_smol::Sha1::from(source).digest().to_string();
        match self.cache.get(&sha) {
            Some(cached) if *cached == *source => {}
            // SHA-1 collisions are practical, and one script must never run in place of another.
            Some(_) => return Err(Error::new("ERR another script has the same SHA-1 digest")),
            None => {
                let script = Script::parse(source)?;
                self.with_interpreter(|interpreter| interpreter.load(&sha, script.body))?;
                self.cache.insert(sha.clone(), source);
            }
        }
        Ok(sha)
    }

    /// Returns the cached script with this digest, which may be in either case.
    pub(crate) fn source(&self, sha: &[u8]) -> Option<Rc<[u8]>> {
        self.cache.get(&str::from_utf8(sha).ok()?.to_ascii_lowercase())
    }

    /// Returns whether a script that a client has loaded may be missing.
    pub(crate) const fn has_evicted(&self) -> bool {
        self.cache.has_evicted
    }

    /// Runs `SCRIPT`.
    pub(crate) fn command(&mut self, reply: &mut Reply, args: &[&[u8]]) -> Result<(), Error> {
        let [_, subcommand, rest @ ..] = args else {
            return Err(Error::arity("script"));
        };
        let subcommand = String::from_utf8_lossy(subcommand).to_ascii_lowercase();
        match (subcommand.as_str(), rest) {
            ("load", [source]) => reply.bulk(self.load(source)?.as_bytes()),
            ("exists", [_, ..]) => {
                reply.array(rest.len());
                for sha in rest {
                    reply.integer(i64::from(self.source(sha).is_some()));
                }
            }
            ("flush", modes) => {
                let is_mode = |mode: &&[u8]| args::is(mode, "sync") || args::is(mode, "async");
                if modes.len() > 1 || !modes.iter().all(is_mode) {
                    return Err(Error::new("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
                }
                *self = Self::new(self.timeout, self.memory_bytes);
                reply.ok();
            }
            ("kill", []) => return Err(Error::new("NOTBUSY No scripts in execution right now.")),
            ("help", []) => {
                reply.array(HELP.len());
                HELP.iter().for_each(|line| reply.status(line));
            }
            ("load" | "exists" | "kill" | "help", _) => {
                return Err(Error::arity(&format!("script|{subcommand}")));
            }
            _ => return Err(Error::unknown_subcommand(args)),
        }
        Ok(())
    }

    /// Returns the number of cached scripts.
    pub(crate) fn len(&self) -> usize {
        self.cache.len()
    }

    fn with_interpreter(
        &mut self,
        action: impl FnOnce(&Interpreter) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let interpreter = match self.interpreter.take() {
            Some(interpreter) => interpreter,
            None => Interpreter::new(self.timeout, self.memory_bytes)
                .map_err(|error| Error::limit(format!("ERR cannot start Lua: {error}")))?,
        };
        let result = action(&interpreter);
        self.interpreter = interpreter.reclaim_memory().then_some(interpreter);
        result
    }
}
