//! Strong mode.
