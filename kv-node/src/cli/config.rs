//! `kv-node config`: checks a file with settings, or prints the settings in force.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::serve::ServeArgs;
use super::settings::redis_conf::RedisConf;
use super::settings::{read, redis_toml, serve};
use super::{print_error, print_line};

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Validate a configuration file, or convert a redis.conf. The command reports each error with
    /// its line, and exits with 1 if there is one. For a redis.conf, it names the equivalent of
    /// each directive.
    Check {
        /// Check this file. It is a file for `kv-node serve --config`, or a redis.conf.
        file: PathBuf,
        /// Write the TOML equivalent of a redis.conf to this file. The file must not exist.
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
    /// Print the settings in effect, and the source of each. They are those that `kv-node serve`
    /// would use with the same options.
    Print(Box<PrintArgs>),
}

#[derive(Debug, Args)]
struct PrintArgs {
    #[command(flatten)]
    settings: ServeArgs,
    /// The lines to print.
    #[arg(skip)]
    effective: Vec<String>,
}

impl ConfigArgs {
    /// Sets what `config print` prints.
    pub(super) fn show(&mut self, effective: Vec<String>) {
        if let ConfigCommand::Print(args) = &mut self.command {
            args.effective = effective;
        }
    }
}

/// Explains and converts the file, if it is a configuration of Redis.
fn convert_redis_conf(file: &Path, to: Option<&Path>) -> Option<ExitCode> {
    let text = kv_wal::text::decode(&std::fs::read(file).ok()?).ok()?;
    let conf = RedisConf::parse(&String::from_utf8_lossy(&text))?;
    conf.explain().for_each(print_line);
    let toml = redis_toml::of(&conf);
    let Some(to) = to else {
        print_line(format_args!("\n{toml}"));
        print_error(format_args!(
            "{} is a configuration of Redis, which a node cannot use. --to FILE writes the TOML file above",
            file.display()
        ));
        return Some(ExitCode::FAILURE);
    };
    if let Err(error) = File::create_new(to).and_then(|mut file| file.write_all(toml.as_bytes())) {
        print_error(format_args!("cannot create {}: {error}", to.display()));
        return Some(ExitCode::FAILURE);
    }
    print_line(format_args!("wrote {}: check its addresses, and start a node with --config", to.display()));
    Some(ExitCode::SUCCESS)
}

pub(super) fn run(args: &ConfigArgs) -> ExitCode {
    match &args.command {
        ConfigCommand::Check { file, to } => match read(file, &serve()) {
            Ok(_) if to.is_some() => {
                print_error(format_args!("{} is no redis.conf, so --to has nothing to write", file.display()));
                return ExitCode::FAILURE;
            }
            Ok(settings) => {
                for warning in super::config_check::warnings(&settings) {
                    print_error(format_args!("{}: warning: {warning}", file.display()));
                }
                let problems = super::config_check::problems(&settings);
                problems.iter().for_each(|problem| print_error(format_args!("{}: {problem}", file.display())));
                if !problems.is_empty() {
                    return ExitCode::FAILURE;
                }
                print_line(format_args!("{} is valid and has {} settings", file.display(), settings.len()));
            }
            Err(error) => {
                return convert_redis_conf(file, to.as_deref()).unwrap_or_else(|| {
                    print_error(error);
                    ExitCode::FAILURE
                });
            }
        },
        ConfigCommand::Print(args) => args.effective.iter().for_each(print_line),
    }
    ExitCode::SUCCESS
}
