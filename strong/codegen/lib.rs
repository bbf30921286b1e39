//! The part of `protobuf-build` that the build script of `raft-proto` calls, without `protoc`.
//!
//! The original has no `protoc` that runs on Apple Silicon or Alpine, and rejects current versions.
//! See docs/decisions/development.md.

use std::path::PathBuf;
use std::{env, fs};

use protobuf_codegen_pure::{Codegen, Customize};

/// Generates Rust modules from `.proto` files. Its methods panic on failure, which fails the build.
#[derive(Debug, Default)]
pub struct Builder(Codegen);

impl Builder {
    /// Creates a builder without inputs.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds every file in `directory` as an input.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Self {
        for entry in fs::read_dir(directory).expect("cannot list the schemas") {
            self.0.input(entry.expect("cannot list the schemas").path());
        }
        self
    }

    /// Adds directories in which imports are resolved.
    pub fn includes(&mut self, directories: &[String]) -> &mut Self {
        self.0.includes(directories);
        self
    }

    /// Has no effect, because the standard imports are built into the parser.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self
    }

    /// Writes the modules and their `mod.rs` to `$OUT_DIR/protos`.
    pub fn generate(&mut self) {
        let out = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&out).expect("cannot create the output directory");
        let options = Customize { gen_mod_rs: Some(true), ..Customize::default() };
        self.0.out_dir(out).customize(options).run().expect("cannot generate the message types");
    }
}
