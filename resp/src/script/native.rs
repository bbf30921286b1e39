//! Support for the Rust functions that scripts call: their definition, settings and errors.

use std::rc::Rc;

use mlua::{AppDataRefMut, Error, FromLuaMulti, IntoLuaMulti, Lua, Result, Table};

use super::budget::Budget;
use super::compile::CHUNK_NAME;
use crate::protocol::Protocol;

/// How many stack frames are searched for the script's own. Only wrappers lie above it.
const FRAMES_MAX: usize = 8;

/// An error that is already a complete error reply, with its code.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct ErrorReply(String);

/// State that a script can change. Each run starts with new settings.
pub(super) struct Settings {
    /// The protocol of the replies that `redis.call` converts.
    pub(super) protocol: Protocol,
    pub(super) rng: fastrand::Rng,
    pub(super) logged_lines: usize,
    pub(super) json_digits: usize,
    /// Whether `cjson` encodes very sparse arrays as objects instead of failing.
    pub(super) json_converts_sparse: bool,
}

/// A table of Rust functions under construction.
pub(super) struct Library<'a> {
    lua: &'a Lua,
    budget: &'a Rc<Budget>,
    pub(super) table: Table,
}

impl ErrorReply {
    pub(super) fn raise<T>(text: impl Into<String>) -> Result<T> {
        Err(Error::external(Self(text.into())))
    }
}

impl Settings {
    pub(super) fn reset(lua: &Lua, seed: u64) {
        lua.set_app_data(Self {
            protocol: Protocol::Resp2,
            rng: fastrand::Rng::with_seed(seed),
            logged_lines: 0,
            json_digits: 14,
            json_converts_sparse: false,
        });
    }

    pub(super) fn of(lua: &Lua) -> AppDataRefMut<'_, Self> {
        lua.app_data_mut().expect("settings are reset before a script runs")
    }
}

impl<'a> Library<'a> {
    /// Opens the global table with this name, and creates it if there is none.
    pub(super) fn open(lua: &'a Lua, budget: &'a Rc<Budget>, name: &str) -> Result<Self> {
        let existing: Option<Table> = lua.globals().get(name)?;
        let table = existing.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().set(name, &table)?;
        Ok(Self { lua, budget, table })
    }

    /// Adds a function. Its runtime errors get the script's position, as those of C functions do.
    pub(super) fn define<A: FromLuaMulti, R: IntoLuaMulti>(
        &self,
        name: &str,
        body: impl Fn(&Lua, &Budget, A) -> Result<R> + 'static,
    ) -> Result<()> {
        let budget = Rc::clone(self.budget);
        let function = self.lua.create_function(move |lua, args| {
            body(lua, &budget, args).map_err(|error| match (error, current_line(lua)) {
                (Error::RuntimeError(message), Some(line)) => {
                    Error::RuntimeError(format!("user_script:{line}: {message}"))
                }
                (error, _) => error,
            })
        })?;
        self.table.set(name, function)
    }
}

/// Returns the line that the script is executing.
pub(super) fn current_line(lua: &Lua) -> Option<usize> {
    (0..FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}

/// Returns an error's message without a traceback, and whether it is an [`ErrorReply`].
pub(super) fn describe(error: &Error) -> (String, bool) {
    match error {
        Error::CallbackError { cause, .. } => describe(cause),
        Error::RuntimeError(message)
        | Error::MemoryError(message)
        | Error::SyntaxError { message, .. } => (message.clone(), false),
        _ => (error.to_string(), error.downcast_ref::<ErrorReply>().is_some()),
    }
}
