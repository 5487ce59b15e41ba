//! The layout of `-h`, `--help` and the man pages.
//!
//! The text of a command or option is its doc comment: one paragraph, whose first sentence is a
//! short summary. `-h` shows the summaries of the common options, and fits a terminal of 80 columns
//! and 24 lines. `--help` and the man pages show everything, grouped by task.

mod groups;

use clap::builder::StyledStr;
use clap::{Arg, Command};

use self::groups::{COMMANDS, COMMON_OPTIONS, RARE_OPTIONS, SETTINGS};
use super::settings::{self, aliases::alias_of, takes_settings};

const COLUMNS: usize = 80;
/// How far clap indents the text of an option in `--help`.
const LONG_INDENT: usize = 10;
/// The columns that clap puts around an option in `-h`: margins, and room for a short flag.
const OPTION_MARGINS: usize = 8;

/// The top level lists its commands after the usage, because clap cannot group them.
const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}{after-help}";
const FIRST_STEPS: &str = "To try it, run `kv-node cluster --drop-in`.\n\
                           `kv-node --help` says what each command does.\n\
                           `kv-node COMMAND -h` shows the common options of a command.";
const OF_SETTINGS: &str = "Each setting is a flag, an environment variable and a key in the configuration file, in \
                           that order of precedence: --max-clients, KV_MAX_CLIENTS and max-clients. An alias works in \
                           all three places. Sizes accept kb, mb or gb, and durations ms, s, m or h, as in 64mb and \
                           10s.";

/// Lays out the help for a terminal. `is_brief` says that the command line has `-h`.
pub(super) fn for_terminal(program: Command, is_brief: bool) -> Command {
    let program = lay_out(program, "kv-node", is_brief);
    let brief = list_commands_briefly(&program);
    let full = list_commands(&program);
    program.help_template(TEMPLATE).after_help(brief).after_long_help(full)
}

/// The command line for man pages, which wrap their lines themselves and do not show aliases.
pub(super) fn for_manual() -> Command {
    fn complete(command: Command) -> Command {
        let with_alias = |option: Arg| {
            let mut text = sentences(option.get_help());
            if let Some(alias) = option.get_long().and_then(alias_of) {
                text += &format!(" This option is also named --{alias}.");
            }
            option.help(text)
        };
        let text = sentences(command.get_about());
        let command = if takes_settings(&command) { group_settings(command).after_help(OF_SETTINGS) } else { command };
        command.about(summary(&text).to_owned()).long_about(text).mut_args(with_alias).mut_subcommands(complete)
    }
    complete(settings::command())
}

/// The command line for shells, which show a summary beside each completion.
pub(super) fn for_completions() -> Command {
    fn summarize(command: Command) -> Command {
        let about = summary(&sentences(command.get_about())).to_owned();
        let briefly = |option: Arg| {
            let text = summary(&sentences(option.get_help())).to_owned();
            option.help(text)
        };
        command.about(about).mut_args(briefly).mut_subcommands(summarize)
    }
    summarize(settings::command())
}

/// `path` is what a user types to run the command.
fn lay_out(command: Command, path: &str, is_brief: bool) -> Command {
    let text = sentences(command.get_about());
    let mut command = command.about(summary(&text).to_owned()).long_about(wrap(&text, COLUMNS)).term_width(0);
    if takes_settings(&command) {
        let elsewhere = if command.get_name() == "doctor" {
            format!("\n       {path} --addr <ADDR,...> [OPTIONS]")
        } else {
            String::new()
        };
        command = group_settings(command).after_long_help(wrap(OF_SETTINGS, COLUMNS)).override_usage(format!(
            "{path} --config <FILE> [OPTIONS]\n       {path} --id <ID> --dir <DIR> --listen <ADDR>\n           \
             --peer-listen <ADDR> --peers <ID=ADDR,...> [OPTIONS]{elsewhere}"
        ));
    }
    let in_full = |option: Arg| {
        let text = wrap(&sentences(option.get_help()), COLUMNS - LONG_INDENT);
        option.long_help(text)
    };
    let command = if is_brief { summarize_options(command, path) } else { command.mut_args(in_full) };
    command.mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        lay_out(below, &path, is_brief)
    })
}

/// Sorts the settings under their headings.
fn group_settings(mut command: Command) -> Command {
    let settings = SETTINGS.iter().flat_map(|(heading, names)| names.split(' ').map(move |name| (*heading, name)));
    for (place, (heading, name)) in settings.enumerate() {
        // This moves the option to the end, and clap orders the headings by their first options.
        command = command.mut_arg(name.replace('-', "_"), |option| option.help_heading(heading).display_order(place));
    }
    command
}

/// Shows only the common options, each with its summary and its default.
fn summarize_options(command: Command, path: &str) -> Command {
    let common = COMMON_OPTIONS.iter().find(|(of, _)| path.strip_prefix("kv-node ") == Some(of)).map(|(_, all)| *all);
    let is_shown = |option: &Arg| match (option.get_long(), common) {
        (None, _) => true,
        (Some(name), Some(common)) => common.split(' ').any(|one| one == name),
        (Some(name), None) => !RARE_OPTIONS.contains(&name),
    };
    let hidden_count = command.get_arguments().filter(|option| !is_shown(option) && !option.is_hide_set()).count();
    // clap can show an option only after it has built the command.
    let mut built = command.clone();
    built.build();
    let widest = built.get_arguments().filter(|option| is_shown(option)).map(|option| option.to_string().len()).max();
    let columns = COLUMNS - OPTION_MARGINS - widest.unwrap_or(0);
    let command = command.mut_args(|option| {
        let mut text = summary(&sentences(option.get_help())).to_owned();
        if let [default] = option.get_default_values() {
            text += &format!(" [default: {}]", default.display());
        }
        let place = common.and_then(|all| all.split(' ').position(|name| Some(name) == option.get_long()));
        let place = place.unwrap_or(option.get_display_order());
        let is_hidden = !is_shown(&option);
        let aliases: Vec<String> = option.get_all_aliases().into_iter().flatten().map(str::to_owned).collect();
        // The aliases still work, but are not shown.
        let option = option.visible_alias(None).aliases(aliases);
        let option = option.help(wrap(&text, columns)).help_heading(None).display_order(place);
        let has_value = option.get_action().takes_values();
        option.hide_short_help(is_hidden).hide_env(true).hide_default_value(has_value).hide_possible_values(has_value)
    });
    if hidden_count == 0 {
        return command;
    }
    command.after_help(format!("`{path} --help` shows {hidden_count} more options, and the details."))
}

/// The names of the commands, with a line for each task.
fn list_commands_briefly(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let width = COMMANDS.iter().map(|(task, _)| task.len()).max().unwrap_or(0);
    let mut text = format!("{header}Commands to:{header:#}\n");
    for (task, names) in COMMANDS {
        text += &format!("  {task:width$}  {}\n", names.replace(' ', ", "));
    }
    format!("{text}\n{FIRST_STEPS}")
}

/// The commands with their summaries, under a heading for each task.
fn list_commands(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut text = String::new();
    for (task, names) in COMMANDS {
        text += &format!("{header}Commands to {task}:{header:#}\n");
        for name in names.split(' ') {
            let about = sentences(program.find_subcommand(name).and_then(Command::get_about));
            text += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        text.push('\n');
    }
    text += &format!("{header}Options:{header:#}\n");
    text += &format!("  {literal}-h, --help{literal:#}     Print help. -h prints a summary.\n");
    text += &format!("  {literal}-V, --version{literal:#}  Print the version.\n");
    text + "\n`kv-node COMMAND --help` explains a command and all of its options."
}

/// A help text with its last period, which clap removes from a doc comment.
fn sentences(text: Option<&StyledStr>) -> String {
    format!("{}.", text.map(StyledStr::to_string).unwrap_or_default().trim_end_matches('.'))
}

/// The first sentence.
fn summary(text: &str) -> &str {
    text.find(". ").map_or(text, |end| &text[..=end])
}

/// Breaks a paragraph into lines of at most `columns`, unless a word is longer.
fn wrap(text: &str, columns: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= columns => *line += &format!(" {word}"),
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    const LINES_MAX: usize = 24;

    /// What `kv-node` prints for the words of `path` and a flag.
    fn help(path: &str, flag: &str) -> String {
        let program = for_terminal(settings::command(), flag == "-h");
        let error = program.try_get_matches_from(path.split(' ').chain([flag])).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{path}: {error}");
        error.to_string()
    }

    /// A command and all below it, each with what a user types to run it.
    fn all_commands(command: &Command, path: &str) -> Vec<(String, Command)> {
        let below = command.get_subcommands().flat_map(|one| all_commands(one, &format!("{path} {}", one.get_name())));
        [(path.to_owned(), command.clone())].into_iter().chain(below).collect()
    }

    fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
        let mut names: Vec<&str> = names.collect();
        names.sort_unstable();
        names
    }

    #[test]
    fn each_layout_is_well_defined() {
        for_terminal(settings::command(), true).debug_assert();
        for_terminal(settings::command(), false).debug_assert();
        for_manual().debug_assert();
        for_completions().debug_assert();
    }

    #[test]
    fn each_command_and_each_setting_is_in_one_group() {
        let grouped = |groups: &[(&str, &'static str)]| sorted(groups.iter().flat_map(|(_, names)| names.split(' ')));
        let program = settings::command();
        let commands = sorted(program.get_subcommands().map(Command::get_name));
        assert_eq!(grouped(COMMANDS), commands, "see COMMANDS in help/groups.rs");
        let serve = settings::serve();
        let flags = sorted(serve.get_arguments().filter_map(Arg::get_long));
        assert_eq!(grouped(SETTINGS), flags, "see SETTINGS in help/groups.rs");

        let text = help("kv-node serve", "--help");
        let places = SETTINGS.iter().map(|(heading, _)| text.find(&format!("\n{heading}:\n")).expect(heading));
        assert!(places.is_sorted(), "{text}");
    }

    #[test]
    fn the_brief_help_fits_a_screen_and_has_the_common_options() {
        for (path, _) in all_commands(&settings::command(), "kv-node") {
            let text = help(&path, "-h");
            assert!(text.lines().count() <= LINES_MAX, "see COMMON_OPTIONS in help/groups.rs:\n{text}");
            assert!(text.lines().all(|line| line.len() <= COLUMNS), "{text}");
        }
        for (path, names) in COMMON_OPTIONS {
            let text = help(&format!("kv-node {path}"), "-h");
            for name in names.split(' ') {
                let is_shown = [' ', '['].iter().any(|next| text.contains(&format!("\n      --{name}{next}")));
                assert!(is_shown, "--{name} is not in\n{text}");
            }
        }
    }

    #[test]
    fn the_full_help_has_every_command_and_option_within_the_width() {
        for (path, command) in all_commands(&settings::command(), "kv-node") {
            let text = help(&path, "--help");
            assert!(text.lines().all(|line| line.len() <= COLUMNS), "{text}");
            let shown = command.get_arguments().filter(|option| !option.is_hide_set());
            let flags = shown.filter_map(Arg::get_long).map(|name| format!("\n      --{name}"));
            let below = command.get_subcommands().map(|one| format!("\n  {} ", one.get_name()));
            for start in flags.chain(below) {
                assert!(text.contains(&start), "{start} is not in\n{text}");
            }
        }
    }
}
