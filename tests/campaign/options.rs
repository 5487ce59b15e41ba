//! The command line.

use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum};

use crate::faults::Fault;
use crate::workloads::Kind;

/// Runs clients against real server processes under faults, and checks what the clients saw.
///
/// Exits with 1 if a guarantee was violated, and with 3 if a run was inconclusive.
#[derive(Clone, Parser)]
#[command(name = "cargo campaign", bin_name = "cargo campaign")]
pub(crate) struct Options {
    /// The system under test
    #[arg(long, value_enum, default_value = "this")]
    pub(crate) system: System,
    /// Its server binary. By default, kv-node is built, and Redis is that of .ci/setup or PATH
    #[arg(long, value_name = "FILE")]
    pub(crate) program: Option<PathBuf>,
    /// Number of shards, each of three servers. Slots then move all the time. By default, unsharded
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(2..=16))]
    pub(crate) shards: Option<u64>,
    /// Start unsharded, grow to that number of shards for --seconds, and become unsharded again
    #[arg(long, requires = "shards")]
    pub(crate) grow: bool,
    /// Connect the clients through kv-node proxy, in the setup of kv-node init. An unknown outcome
    /// or a closed connection is then a violation, unless a fault has taken the quorum away
    #[arg(long, conflicts_with = "grow")]
    pub(crate) proxy: bool,
    /// Start the nodes with --drop-in, or else with --at-least-once-pops=no. It is the default for
    /// this source tree
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    drop_in: Option<bool>,
    /// The workloads, which all run together. By default, all that the system supports
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) workloads: Vec<Kind>,
    /// Number of clients of the workload writes
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub(crate) writers: usize,
    /// The kinds of faults. By default, all but the mistakes of an operator
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) faults: Vec<Fault>,
    /// Number of runs, each with a new cluster
    #[arg(long, default_value_t = 10)]
    pub(crate) runs: u64,
    /// Duration of the faults in a run. It goes on until each kind has bitten
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u64,
    /// Seed of the first run; the others count up. It chooses the faults, but not the timing
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of runs at once
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) parallel: u64,
    /// Where the history and the logs of a run are kept unless it passes
    #[arg(long, default_value = concat!(env!("CARGO_TARGET_TMPDIR"), "/campaign"))]
    pub(crate) dir: PathBuf,
    /// Keep them also if it passes
    #[arg(long)]
    pub(crate) keep: bool,
}

impl Options {
    /// Exits with a message if the options are wrong, or do not go together.
    pub(crate) fn read<'a>(arguments: impl IntoIterator<Item = &'a str>) -> Options {
        let options = Options::parse_from(arguments);
        let refuse = |message| Options::command().error(ErrorKind::ArgumentConflict, message).exit();
        if options.is_drop_in() && options.system != System::This {
            refuse("only --system this has --drop-in");
        }
        if options.proxy && options.system != System::This {
            refuse("only --system this has --proxy");
        }
        if options.grow && options.system != System::This {
            refuse("only --system this has --grow");
        }
        if (options.grow || options.proxy) && options.faults.iter().any(|fault| fault.is_mistake()) {
            refuse("--grow and --proxy do not go with the mistakes of an operator");
        }
        if options.grow && !or_all(&options.workloads).contains(&Kind::Pairs) {
            refuse("--grow needs the workload pairs, which shows that each kind of client works");
        }
        options
    }

    pub(crate) fn is_drop_in(&self) -> bool {
        self.drop_in.unwrap_or(self.system == System::This)
    }

    pub(crate) fn is_sharded(&self) -> bool {
        self.shards.is_some()
    }

    /// The chosen faults, or all that a cluster with or without shards can have, but no mistakes.
    pub(crate) fn chosen_faults(&self) -> Vec<Fault> {
        let mut faults = or_all(&self.faults);
        if self.faults.is_empty() {
            faults.retain(|fault| !fault.is_mistake() && (self.is_sharded() || !fault.needs_shards()));
            // A growing cluster adds and removes shards anyway.
            faults.retain(|fault| !self.grow || *fault != Fault::Shards);
        }
        faults
    }
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum System {
    /// This source tree
    This,
    /// Redis with `appendfsync always`: under three Sentinels, or with --shards a Redis Cluster
    Redis,
}

/// The name of a value on the command line.
pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

/// The chosen values, or all if none was chosen.
pub(crate) fn or_all<T: ValueEnum>(chosen: &[T]) -> Vec<T> {
    if chosen.is_empty() { T::value_variants() } else { chosen }.to_vec()
}
