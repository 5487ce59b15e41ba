//! `kv-node man`: manual pages, made from the same texts as `--help`.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use clap_mangen::{Man, generate_to};

use super::{help, print_bytes, print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct ManArgs {
    /// Write a man page for each command to this directory. A usual place is
    /// ~/.local/share/man/man1. The directory is created if it does not exist.
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

pub(super) fn run(args: &ManArgs) -> ExitCode {
    let done = match &args.to {
        Some(dir) => write(dir),
        None => print(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_error(format_args!("cannot write the man pages: {error}"));
            ExitCode::FAILURE
        }
    }
}

fn print() -> io::Result<()> {
    let mut page = Vec::new();
    Man::new(help::for_manual()).render(&mut page)?;
    print_bytes(&page);
    Ok(())
}

fn write(dir: &Path) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    generate_to(help::for_manual(), dir)?;
    print_line(format_args!("wrote kv-node.1 and a page for each command to {}", dir.display()));
    Ok(())
}
