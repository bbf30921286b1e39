//! Entry point of the `weft` binary. The implementation is in `weft_agent::cli`.

use std::process::ExitCode;

fn main() -> ExitCode {
    weft_agent::cli::main()
}
