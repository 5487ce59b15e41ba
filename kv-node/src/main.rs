//! The `kv-node` binary.

use std::process::ExitCode;

use mimalloc::MiMalloc;

/// The store resizes its leaves with most writes. With glibc's allocator a node needs a tenth more
/// processor time.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    configure_allocator();
    kv_node::cli::main()
}

/// If the system refuses any of this, the only consequence is that a node needs more memory.
#[cfg(target_os = "linux")]
fn configure_allocator() {
    use std::env;
    use std::os::unix::process::CommandExt;

    use tokio::signal::unix::{SignalKind, signal};

    // Huge pages keep the gaps between the allocator's pages resident: a tenth to a third more
    // memory.
    if env::var_os("MIMALLOC_ALLOW_THP").is_none() {
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    // By default, a thread that frees a block may take over its page and fill it again, so that
    // defragmentation empties few pages. mimalloc reads its options before `main`, and its crate
    // has no way to set this one: so the process starts again. Under `ld.so PROGRAM` it cannot.
    const RECLAIM: &str = "MIMALLOC_PAGE_RECLAIM_ON_FREE";
    let mut arguments = env::args_os();
    if env::var_os(RECLAIM).is_none()
        && let (Some(name), Ok(program)) = (arguments.next(), env::current_exe())
        && program.file_name().is_some_and(|file| !file.as_encoded_bytes().starts_with(b"ld-"))
    {
        let _ = std::process::Command::new(program).arg0(name).args(arguments).env(RECLAIM, "-1").exec();
        // It has failed, and has made SIGPIPE fatal. A handler outlives its runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let _ = runtime.and_then(|runtime| runtime.block_on(async { signal(SignalKind::pipe()) }));
    }
}
