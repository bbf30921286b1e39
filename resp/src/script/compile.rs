//! Compiles untrusted source text, working around defects of the vendored Lua 5.1.5.

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, Result, Table};

/// The chunk name of every script. Lua omits the `@` in messages.
pub(super) const CHUNK_NAME: &str = "@user_script";

/// Far above the size of real scripts, and below what overflows the lexer's counter of long
/// brackets (CVE-2025-46819).
const SOURCE_BYTES_MAX: usize = 1 << 20;

/// The compiler cannot be interrupted, and takes quadratic time for a chain of these keywords.
const BRANCH_KEYWORDS: [&[u8]; 4] = [b"and", b"or", b"elseif", b"break"];
const BRANCHES_MAX: usize = 10_000;

pub(super) fn compile(lua: &Lua, body: &[u8], environment: &Table) -> Result<Function> {
    if body.len() > SOURCE_BYTES_MAX {
        return Err(Error::runtime(format!("the script is longer than {SOURCE_BYTES_MAX} bytes")));
    }
    let words = body.split(|byte| !byte.is_ascii_alphabetic());
    if words.filter(|word| BRANCH_KEYWORDS.contains(word)).count() > BRANCHES_MAX {
        return Err(Error::runtime(format!(
            "the script uses 'and', 'or', 'elseif' and 'break' more than {BRANCHES_MAX} times"
        )));
    }

    // The parser does not anchor the chunk name, so a collection could free it while it is in use
    // (CVE-2025-49844). Lua 5.1 never collects while stopped, even if an allocation fails.
    lua.gc_stop();
    let chunk = lua.load(body).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
    let function = chunk.set_environment(environment.clone()).into_function();
    lua.gc_restart();
    function
}
