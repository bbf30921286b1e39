//! `math.random`, with a generator for each run. Lua's own would share C's between scripts.

use mlua::{Error, Result};

use crate::script::native::{Library, Settings};

pub(super) fn install(math: &Library<'_>) -> Result<()> {
    math.define("randomseed", |lua, _, seed: f64| {
        Settings::of(lua).rng.seed((seed as i64).cast_unsigned());
        Ok(())
    })?;
    math.define("random", |lua, _, bounds: (Option<f64>, Option<f64>)| {
        let (range, position) = match bounds {
            (None, _) => return Ok(Settings::of(lua).rng.f64()),
            (Some(high), None) => (1..=high as i64, 1),
            (Some(low), Some(high)) => (low as i64..=high as i64, 2),
        };
        if range.is_empty() {
            let message = format!("bad argument #{position} to 'random' (interval is empty)");
            return Err(Error::runtime(message));
        }
        Ok(Settings::of(lua).rng.i64(range) as f64)
    })
}
