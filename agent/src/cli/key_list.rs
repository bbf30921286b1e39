//! Reads the key list of `weft invalidate --stdin`.
//!
//! A misread key would invalidate the wrong entry without any sign of it. A line with more than one
//! plausible reading is therefore rejected until a flag chooses one.

use std::io::{BufRead, Read as _};

use clap::Args;
use weft::text::{Line, Lines, TextError, excerpt, trim};
use weft_proto::limits::KEY_BYTES_MAX;

/// The flags that choose how lines become keys.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct KeyListArgs {
    /// With --stdin, remove whitespace around each key
    #[arg(long, requires = "stdin")]
    trim: bool,
    /// With --stdin, do not decode text: every byte except LF or CRLF is part of a key
    #[arg(long, requires = "stdin", conflicts_with = "trim")]
    verbatim: bool,
}

impl KeyListArgs {
    /// Returns the keys in `input`, skipping empty lines. The caller must stop at the first error.
    pub(super) fn read<'a>(
        self,
        mut input: impl BufRead + 'a,
    ) -> impl Iterator<Item = Result<Vec<u8>, String>> + 'a {
        let keys: Box<dyn Iterator<Item = Result<Vec<u8>, String>>> = if self.verbatim {
            let keys = (1..).map_while(move |line| verbatim_key(&mut input, line).transpose());
            Box::new(keys.map(|key| key.map_err(|error| describe(&error))))
        } else {
            let lines = Lines::new(input, KEY_BYTES_MAX);
            Box::new(lines.map(move |line| self.key(&line.map_err(|error| describe(&error))?)))
        };
        keys.filter(|key| !key.as_ref().is_ok_and(Vec::is_empty))
    }

    fn key(self, line: &Line) -> Result<Vec<u8>, String> {
        let text = line.text().map_err(|error| describe(&error))?;
        let (key, number) = (trim(text), line.number);
        if key.contains(|c: char| c.is_control() && c != '\t') {
            return Err(format!(
                "line {number} contains a control character ({}): remove it, or pass --verbatim \
                 if it is part of the key",
                excerpt(text)
            ));
        }
        // A blank line is skipped like an empty one.
        if key.len() < text.len() && !key.is_empty() && !self.trim {
            return Err(format!(
                "line {number} has whitespace around the key ({}): pass --trim to remove it, or \
                 --verbatim if it is part of the key",
                excerpt(text)
            ));
        }
        Ok(key.into())
    }
}

/// Reads one line as bytes. Returns `None` at the end of the input.
fn verbatim_key(input: &mut impl BufRead, line: u64) -> Result<Option<Vec<u8>>, TextError> {
    let mut key = Vec::new();
    if input.take((KEY_BYTES_MAX + "\r\n".len()) as u64).read_until(b'\n', &mut key)? == 0 {
        return Ok(None);
    }
    key.pop_if(|byte| *byte == b'\n');
    key.pop_if(|byte| *byte == b'\r');
    if key.len() > KEY_BYTES_MAX {
        return Err(TextError::LineTooLong { line, bytes_max: KEY_BYTES_MAX });
    }
    Ok(Some(key))
}

fn describe(error: &TextError) -> String {
    match error {
        TextError::LineTooLong { .. } => format!("{error} for a key: put one key on each line"),
        TextError::Encoding { .. } => format!("{error}, or pass --verbatim for binary keys"),
        _ => error.to_string(),
    }
}
