//! `kv-node completions`: a script for a shell, which then completes commands and options.

use std::process::ExitCode;

use clap::Args;
use clap_complete::{Shell, generate};

use super::{help, print_bytes};

#[derive(Debug, Args)]
pub(super) struct CompletionsArgs {
    /// Print the script for this shell: bash, elvish, fish, powershell or zsh.
    #[arg(value_enum, ignore_case = true)]
    shell: Shell,
}

pub(super) fn run(args: &CompletionsArgs) -> ExitCode {
    let mut script = Vec::new();
    generate(args.shell, &mut help::for_completions(), "kv-node", &mut script);
    print_bytes(&script);
    ExitCode::SUCCESS
}
