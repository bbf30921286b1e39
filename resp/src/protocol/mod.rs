//! The Redis serialization protocol (RESP): request parsing, reply encoding, and the syntax of
//! numbers and patterns in arguments.

mod error;
mod glob;
mod inline;
mod number;
mod parser;
mod reply;
#[cfg(test)]
mod tests;

pub(crate) use error::ProtocolError;
pub(crate) use glob::glob_matches;
pub(crate) use number::{format_f64, parse_f64, parse_i64};
pub(crate) use parser::Parser;
pub(crate) use reply::{Protocol, Reply};

/// The arguments of a request, starting with the command name, borrowed from the read buffer.
pub(crate) type Args<'a> = smallvec::SmallVec<&'a [u8], 8>;
