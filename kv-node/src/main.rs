//! The `kv-node` binary.

use std::process::ExitCode;

use kv_node_allocator::MiMalloc;

/// The store resizes its leaves with most writes. With glibc's allocator a node needs a tenth more
/// processor time.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    kv_node::cli::configure_allocator();
    kv_node::cli::main()
}
