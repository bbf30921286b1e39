//! Checks that the files of every release still open. See `README.md`.

mod files;
