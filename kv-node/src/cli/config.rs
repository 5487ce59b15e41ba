//! `kv-node config`: checks a file with settings, or prints the settings in force.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};

use super::redis_files::conf::{RedisConf, is_redis_conf};
use super::redis_files::read_lines;
use super::redis_files::users::has_conf_syntax;
use super::serve::ServeArgs;
use super::settings::redis_access::Access;
use super::settings::{read, redis_conf, redis_toml, serve};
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
    let lines = read_lines(file).ok().filter(|lines| is_redis_conf(lines))?;
    if !has_conf_syntax(&lines, file) {
        print_error(format_args!(
            "{} is an ACL file, which has no settings: convert the redis.conf instead, and copy the users with kv-node \
             import --users",
            file.display()
        ));
        return Some(ExitCode::FAILURE);
    }

    let conf = RedisConf::parse(lines, file);
    redis_conf::explain(&conf).for_each(print_line);
    let access = match Access::of(&conf) {
        Ok(access) => access,
        Err(errors) => {
            for error in errors.lines().chain(["nothing was converted"]) {
                print_error(format_args!("{}: {error}", file.display()));
            }
            return Some(ExitCode::FAILURE);
        }
    };

    let toml = redis_toml::of(&conf, &access);
    let Some(to) = to else {
        print_line(format_args!("\n{toml}"));
        print_error(format_args!(
            "{} is a configuration of Redis, which a node cannot use. --to FILE writes the TOML file above",
            file.display()
        ));
        return Some(ExitCode::FAILURE);
    };
    if let Err(error) = create(to, &toml) {
        print_error(format_args!("cannot create {}: {error}", to.display()));
        return Some(ExitCode::FAILURE);
    }
    for warning in &access.warnings {
        print_error(format_args!("{}: warning: {warning}", to.display()));
    }
    print_line(format_args!("wrote {}: check its addresses, and start a node with --config", to.display()));
    Some(ExitCode::SUCCESS)
}

/// Leaves no partial file, which could have an address and lack the password.
fn create(path: &Path, text: &str) -> std::io::Result<()> {
    let written = File::create_new(path)?.write_all(text.as_bytes());
    if written.is_err() {
        std::fs::remove_file(path)?;
    }
    written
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
