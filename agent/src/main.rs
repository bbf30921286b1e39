//! Entry point of the `weft` binary. The implementation is in `weft_agent::cli`.

use std::process::ExitCode;

/// The event loop allocates replicated entries and the Redis server's thread frees them, a pattern
/// on which the system allocator spends a fifth of the time of a write.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    weft_agent::cli::main()
}
