//! The libraries that Redis adds to Lua, and replacements for parts of Lua's own.

mod bit;
mod json;
mod msgpack;
mod pattern;
mod random;
mod string;
mod structure;

use std::rc::Rc;

use mlua::{Lua, Result};

use super::budget::Budget;
use super::native::Library;

pub(super) fn install(lua: &Lua, budget: &Rc<Budget>) -> Result<()> {
    let open = |name| Library::open(lua, budget, name);
    bit::install(&open("bit")?)?;
    json::install(&open("cjson")?)?;
    msgpack::install(&open("cmsgpack")?)?;
    random::install(&open("math")?)?;
    string::install(&open("string")?)?;
    structure::install(&open("struct")?)
}
