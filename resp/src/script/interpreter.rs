//! The sandboxed Lua interpreter.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::budget::Budget;
use super::compile::compile;
use super::native::{self, Library, Settings};
use super::{convert, library, redis};
use crate::command::{Context, Error};

/// One instruction can copy megabytes, so the interval is short. The hook then costs about a
/// quarter of a tight loop's time.
const INSTRUCTIONS_PER_CHECK: u32 = 128;

/// Lua's message for a failed allocation.
const OUT_OF_MEMORY: &str = "not enough memory";

pub(super) struct Invocation<'a> {
    pub(super) sha: &'a str,
    pub(super) body: &'a [u8],
    pub(super) keys: &'a [&'a [u8]],
    pub(super) arguments: &'a [&'a [u8]],
    pub(super) is_read_only: bool,
}

pub(super) struct Interpreter {
    /// The global variables, and the read-only view that scripts have of them.
    globals: Table,
    environment: Table,
    /// The writable table behind the `redis` library.
    redis: Table,
    /// Compiled scripts by digest. They are in a Lua table because `mlua` has few references.
    compiled: Table,
    /// Calls a script, and returns whether it succeeded and its result or error.
    protected_call: Function,
    error_line: Rc<Cell<Option<usize>>>,
    budget: Rc<Budget>,
    lua: Lua,
}

impl Interpreter {
    pub(super) fn new(timeout: Duration, memory_bytes: usize) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let budget = Rc::new(Budget::new(timeout, memory_bytes));
        let error_line = Rc::new(Cell::new(None));
        library::install(&lua, &budget)?;
        let redis = redis::install(&lua, &budget)?;

        let host = Library::open(&lua, &budget, "host")?;
        host.define("check_time", |_, budget, ()| budget.check_time())?;
        host.define("note_limit", |_, budget, ()| {
            budget.note_limit();
            Ok(())
        })?;
        host.define("abort_for_memory", |_, budget, ()| Err::<(), _>(budget.abort_for_memory()))?;
        host.define("describe", |_, _, error: Value| {
            Ok(error.as_error().map(native::describe).unzip())
        })?;
        let line = Rc::clone(&error_line);
        host.define("record_line", move |lua, _, ()| {
            line.set(native::current_line(lua));
            Ok(())
        })?;
        host.table.set("arguments_max", redis::SEPARATE_ARGUMENTS_MAX)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (globals, environment, protected_call) = sandbox.call(())?;
        let compiled = lua.create_table()?;

        // Coroutines inherit a global hook.
        let hook_budget = Rc::clone(&budget);
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK),
            move |_, _| hook_budget.check_time().map(|()| VmState::Continue),
        )?;
        lua.set_memory_limit(budget.heap_bytes_max())?;
        Ok(Self { globals, environment, redis, compiled, protected_call, error_line, budget, lua })
    }

    pub(super) fn load(&self, sha: &str, body: &[u8]) -> Result<(), Error> {
        self.function(sha, body).map(drop).map_err(|error| {
            let (message, _) = native::describe(&error);
            let text = format!("ERR Error compiling script (new function): {message}");
            match error {
                mlua::Error::SyntaxError { .. } => Error::new(text),
                _ => Error::limit(text),
            }
        })
    }

    pub(super) fn run(&self, cx: &mut Context<'_>, script: &Invocation<'_>) -> Result<(), Error> {
        self.budget.restart(cx.effects.script_clock);
        self.error_line.set(None);
        Settings::reset(&self.lua, cx.rng.u64(..));
        let start = cx.reply.bytes.len();
        let result = self.call(cx, script).and_then(|outcome| match outcome {
            (true, value) => convert::write_reply(&self.lua, &self.budget, cx, &value).map(Ok),
            (false, error) => self.error_text(error).map(Err),
        });
        cx.effects.script_clock = Some(*self.budget.clock.borrow());
        let text = match result {
            // The script may have returned the error that `redis.pcall` gave it.
            Ok(Ok(())) => match cx.reply.bytes[start..].strip_prefix(b"-") {
                Some(text) if self.budget.has_met_limit() => {
                    return Err(Error::limit(String::from_utf8_lossy(text).trim_end().to_owned()));
                }
                _ => return Ok(()),
            },
            Ok(Err(text)) => text,
            Err(error) => self.native_error_text(&error),
        };
        let text = self.budget.take_abort().unwrap_or(text);
        let line = self.error_line.get().map(|line| format!(", on @user_script:{line}"));
        let text = format!("{text} script: {}{}.", script.sha, line.unwrap_or_default());
        Err(if self.budget.has_met_limit() { Error::limit(text) } else { Error::new(text) })
    }

    /// Frees what the last script left behind, and returns whether the interpreter is worth
    /// keeping. It is not once compiled scripts take a large part of the next script's memory.
    pub(super) fn reclaim_memory(&self) -> bool {
        let is_below = |divisor| self.lua.used_memory() <= self.budget.memory_bytes / divisor;
        // Lua 5.1 does not collect when an allocation fails, so garbage counts against the limit.
        ["KEYS", "ARGV"].iter().all(|name| self.globals.raw_set(*name, false).is_ok())
            && (is_below(4) || (self.lua.gc_collect().is_ok() && is_below(8)))
    }

    fn function(&self, sha: &str, body: &[u8]) -> mlua::Result<Function> {
        if let Some(function) = self.compiled.raw_get(sha)? {
            return Ok(function);
        }
        let function = compile(&self.lua, body, &self.environment)?;
        self.compiled.raw_set(sha, &function)?;
        Ok(function)
    }

    fn call(&self, cx: &mut Context<'_>, script: &Invocation<'_>) -> mlua::Result<(bool, Value)> {
        // A transaction can consist of scripts that are too short to reach the hook.
        self.budget.check_time()?;
        self.lua.set_memory_limit(self.budget.heap_bytes_max())?;
        let function = self.function(script.sha, script.body)?;
        for (name, strings) in [("KEYS", script.keys), ("ARGV", script.arguments)] {
            let table = self.lua.create_table_with_capacity(strings.len(), 0)?;
            for string in strings {
                // Strings whose hashes collide take quadratic time to intern.
                self.budget.check_time()?;
                table.raw_push(self.lua.create_string(string)?)?;
            }
            self.globals.raw_set(name, table)?;
        }
        let caller = redis::Caller {
            cx: RefCell::new(cx),
            budget: &self.budget,
            is_read_only: script.is_read_only,
        };
        self.lua.scope(|scope| {
            let call = scope.create_function(|lua, args| caller.call(lua, args))?;
            let pcall = scope.create_function(|lua, args| caller.pcall(lua, args))?;
            let is_allowed = scope.create_function(|_, args| caller.is_allowed(args))?;
            self.redis.raw_set("call", call)?;
            self.redis.raw_set("pcall", pcall)?;
            self.redis.raw_set("acl_check_cmd", is_allowed)?;
            let unpacks = String::from_utf8_lossy(script.body).contains("unpack");
            self.protected_call.call((function, unpacks))
        })
    }

    /// Returns the reply for a value that a script raised. No metamethod is called.
    fn error_text(&self, error: Value) -> mlua::Result<String> {
        let message = match error {
            Value::Error(error) => return Ok(self.native_error_text(&error)),
            Value::Table(table) => match table.raw_get("err")? {
                Value::String(text) => return Ok(text.to_string_lossy()),
                _ => "unknown error".to_owned(),
            },
            Value::String(message) => message.to_string_lossy(),
            other => other.to_string()?,
        };
        Ok(self.message_text(&message))
    }

    fn native_error_text(&self, error: &mlua::Error) -> String {
        match native::describe(error) {
            (text, true) => text,
            (message, false) => self.message_text(&message),
        }
    }

    fn message_text(&self, message: &str) -> String {
        if message == OUT_OF_MEMORY {
            self.budget.abort_for_memory();
        }
        format!("ERR {message}")
    }
}
