//! The error reply of a command.

use std::borrow::Cow;

use crate::keyspace::WrongType;

/// The most bytes of a client's arguments that an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// An error text that begins with its code, such as `ERR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    text: Cow<'static, str>,
    is_limit: bool,
}

impl Error {
    pub(crate) const SYNTAX: Self = Self::fixed("ERR syntax error");
    pub(crate) const NOT_INTEGER: Self = Self::fixed("ERR value is not an integer or out of range");
    pub(crate) const NOT_FLOAT: Self = Self::fixed("ERR value is not a valid float");
    pub(crate) const NOT_POSITIVE: Self =
        Self::fixed("ERR value is out of range, must be positive");
    pub(crate) const NO_SUCH_KEY: Self = Self::fixed("ERR no such key");
    pub(crate) const WRONG_TYPE: Self =
        Self::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");

    pub(crate) fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self { text: text.into(), is_limit: false }
    }

    pub(crate) const fn fixed(text: &'static str) -> Self {
        Self { text: Cow::Borrowed(text), is_limit: false }
    }

    /// Returns the error for a limit of this server, at which Redis would not stop midway. It rolls
    /// back the transaction or script that it interrupts.
    pub(crate) fn limit(text: impl Into<Cow<'static, str>>) -> Self {
        Self { text: text.into(), is_limit: true }
    }

    pub(crate) fn arity(name: &str) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{name}' command"))
    }

    pub(crate) fn unknown_command(args: &[&[u8]]) -> Self {
        let mut rest = String::new();
        for arg in &args[1..] {
            let Some(left) = QUOTED_BYTES_MAX.checked_sub(rest.len()).filter(|&left| left > 0)
            else {
                break;
            };
            rest += &format!("'{}' ", quoted(arg, left));
        }
        let name = quoted(args[0], QUOTED_BYTES_MAX);
        Self::new(format!("ERR unknown command '{name}', with args beginning with: {rest}"))
    }

    pub(crate) fn unknown_subcommand(args: &[&[u8]]) -> Self {
        let name = String::from_utf8_lossy(args[0]).to_uppercase();
        let subcommand = quoted(args.get(1).copied().unwrap_or_default(), QUOTED_BYTES_MAX);
        Self::new(format!("ERR unknown subcommand '{subcommand}'. Try {name} HELP."))
    }

    /// Returns the error for a subcommand whose optional arguments are wrong.
    pub(crate) fn subcommand_syntax(args: &[&[u8]]) -> Self {
        let (name, word) = (excerpt(args[0]).to_uppercase(), excerpt(args[1]));
        Self::new(format!(
            "ERR unknown subcommand or wrong number of arguments for '{word}'. Try {name} HELP."
        ))
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) const fn is_limit(&self) -> bool {
        self.is_limit
    }
}

impl From<WrongType> for Error {
    fn from(_: WrongType) -> Self {
        Self::WRONG_TYPE
    }
}

/// Returns as much of a client's argument as an error may repeat.
pub(crate) fn excerpt(arg: &[u8]) -> Cow<'_, str> {
    quoted(arg, QUOTED_BYTES_MAX)
}

fn quoted(arg: &[u8], bytes_max: usize) -> Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(bytes_max)])
}
