//! `flotilla man` and `flotilla completions`: manual pages and shell completions, generated from the definition of the command line.

#[cfg(test)]
#[cfg(feature = "sim")]
mod flags_page;

use std::fs;
use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::aot::{Bash, Fish, Zsh, generate};
use clap_mangen::Man;
use flotilla_cli_common::failure::{Failure, print_verbatim};
use flotilla_cli_common::version::VERSION;

pub(crate) fn man_command() -> Command {
    Command::new("man")
        .about("Print a manual page, or write all pages to a directory")
        .after_help("To read a page without installing it, run: flotilla man server | man -l -")
        .arg(
            Arg::new("command")
                .value_name("COMMAND")
                .num_args(1..)
                .help("The command to describe, such as `snapshot save` [default: flotilla itself]"),
        )
        .arg(
            Arg::new("dir")
                .long("dir")
                .value_name("DIR")
                .value_parser(value_parser!(PathBuf))
                .conflicts_with("command")
                .help("Write the pages of all commands to this directory, such as /usr/local/share/man/man1"),
        )
}

pub(crate) fn completions_command() -> Command {
    Command::new("completions")
        .about("Print a completion script for a shell")
        .after_help("To use it in the current bash, run: source <(flotilla completions bash)")
        .arg(
            Arg::new("shell")
                .value_name("SHELL")
                .required(true)
                .value_parser(["bash", "fish", "zsh"])
                .help("The shell that will read the script"),
        )
}

/// Runs `flotilla man`. `root` is the whole command line.
pub(crate) fn man(root: Command, flags: &ArgMatches) -> Result<(), Failure> {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    if let Some(dir) = flags.get_one::<PathBuf>("dir") {
        fs::create_dir_all(dir)
            .map_err(|error| Failure::failed(format!("creating {}", dir.display()), error))?;
        let mut commands = vec![&root];
        while let Some(command) = commands.pop() {
            commands.extend(visible(command));
            let file = dir.join(format!("{}.1", page_name(command)));
            fs::write(&file, page(command))
                .map_err(|error| Failure::failed(format!("writing {}", file.display()), error))?;
        }
        return Ok(());
    }
    let mut command = &root;
    for name in flags.get_many::<String>("command").into_iter().flatten() {
        let parent = command.get_bin_name().unwrap_or(command.get_name());
        command = command.find_subcommand(name).ok_or_else(|| {
            Failure::Usage(format!(
                "`{parent}` has no command `{name}`; see `{parent} --help`"
            ))
        })?;
    }
    print_verbatim(&page(command))
}

/// Runs `flotilla completions`. `root` is the whole command line.
pub(crate) fn completions(root: &Command, flags: &ArgMatches) -> Result<(), Failure> {
    // The generators also offer hidden commands, so they get a copy without them.
    let mut root = Command::new("flotilla")
        .version(VERSION)
        .subcommands(visible(root).cloned());
    // They panic if a write fails, so they write to memory.
    let mut script = Vec::new();
    match flags.get_one::<String>("shell").map(String::as_str) {
        Some("bash") => generate(Bash, &mut root, "flotilla", &mut script),
        Some("fish") => generate(Fish, &mut root, "flotilla", &mut script),
        Some("zsh") => generate(Zsh, &mut root, "flotilla", &mut script),
        _ => unreachable!("clap requires one of the shells"),
    }
    print_verbatim(&String::from_utf8_lossy(&script))
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set())
}

/// For example `flotilla-snapshot-save`.
fn page_name(command: &Command) -> &str {
    command.get_display_name().unwrap_or(command.get_name())
}

/// The page of a command, in roff.
fn page(command: &Command) -> String {
    let mut roff = Vec::new();
    Man::new(command.clone())
        .title(page_name(command).to_uppercase())
        // An empty date would be left out, and the next two fields would take the wrong places.
        .date("\"\"")
        .source(format!("Flotilla {VERSION}"))
        .manual("Flotilla Manual")
        .render(&mut roff)
        .expect("writing to memory cannot fail");
    String::from_utf8_lossy(&roff).into_owned()
}
