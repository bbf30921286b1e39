//! The optional first line of a script, such as `#!lua flags=no-writes`.

use crate::command::Error;

/// Flags that are accepted without changing how a script runs.
const IGNORED_FLAGS: [&str; 4] =
    ["allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

pub(super) struct Script<'a> {
    /// The Lua code. It keeps the shebang's line break, so that line numbers match the source.
    pub(super) body: &'a [u8],
    /// Whether the shebang allows writes, or `None` without a shebang.
    pub(super) declares_writes: Option<bool>,
}

impl<'a> Script<'a> {
    pub(super) fn parse(source: &'a [u8]) -> Result<Self, Error> {
        if !source.starts_with(b"#!") {
            return Ok(Self { body: source, declares_writes: None });
        }
        let Some(line_len) = source.iter().position(|&byte| byte == b'\n') else {
            return Err(Error::new("ERR Invalid script shebang"));
        };
        let (line, body) = source.split_at(line_len);
        let line = String::from_utf8_lossy(line);
        let mut words = line.split_ascii_whitespace();
        let engine = words.next().unwrap_or_default();
        if engine != "#!lua" {
            return Err(Error::new(format!("ERR Unexpected engine in script shebang: {engine}")));
        }
        let mut writes = true;
        for option in words {
            let Some(flags) = option.strip_prefix("flags=") else {
                return Err(Error::new(format!("ERR Unknown lua shebang option: {option}")));
            };
            for flag in flags.split_terminator(',') {
                if flag == "no-writes" {
                    writes = false;
                } else if !IGNORED_FLAGS.contains(&flag) {
                    let text = format!("ERR Unexpected flag in script shebang: {flag}");
                    return Err(Error::new(text));
                }
            }
        }
        Ok(Self { body, declares_writes: Some(writes) })
    }
}
