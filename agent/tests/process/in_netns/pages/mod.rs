//! Runs the commands of the README and the guides on three hosts, taking them from the pages.
//!
//! A command runs on host `a` unless its comment starts with `on b` or `on each host`. A comment
//! can also say `copy FILE to each host` or `prints TEXT`.

mod deployment;
mod guides;
mod machines;
mod page;
mod readme;
