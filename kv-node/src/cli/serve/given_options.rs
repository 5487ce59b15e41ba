//! The options for settings of the whole cluster that a flag, a variable or the file has set.
//!
//! An option that was set to its default is an edit, and one that was removed is none. Only clap's
//! matches tell the two apart.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use kv_server::unstable::replication::given_options::{ClusterOption, Values};
use kv_store::memory::EvictionPolicy;
use kv_store::unstable::memory::SpaceLimits;

use super::first_settings::MemoryLimit;

/// It adds no flags, and reads those of the other fields of `ServeArgs`.
#[derive(Debug)]
pub(super) struct GivenOptions(pub(super) Values);

impl Args for GivenOptions {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl FromArgMatches for GivenOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<GivenOptions, clap::Error> {
        let given = |option: ClusterOption| Some((option.name().to_owned(), value_of(option, matches)?));
        Ok(GivenOptions(ClusterOption::ALL.into_iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = GivenOptions::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The value as `CONFIG GET` shows it, so that another spelling is no edit.
fn value_of(option: ClusterOption, matches: &ArgMatches) -> Option<String> {
    let id = &option.name().replace('-', "_");
    if matches.value_source(id)? == ValueSource::DefaultValue {
        return None;
    }
    Some(match option {
        ClusterOption::DatabaseLimits => matches.get_one::<SpaceLimits>(id)?.to_string(),
        ClusterOption::Policy => matches.get_one::<EvictionPolicy>(id)?.name().to_owned(),
        ClusterOption::MaxMemory => matches.get_one::<MemoryLimit>(id)?.bytes()?.to_string(),
        ClusterOption::Notifications => matches.get_one::<String>(id)?.clone(),
        ClusterOption::ProtectedMode => if matches.get_flag(id) { "yes" } else { "no" }.to_owned(),
        ClusterOption::ScriptTimeout => matches.get_one::<u64>(id)?.to_string(),
    })
}
