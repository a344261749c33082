//! Generates `docs/reference/flags.md` from the definition of the command line. `UPDATE=1` rewrites the page.

use std::collections::BTreeMap;
use std::fs;

use clap::{Arg, Command};

use super::{page_name, visible};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/flags.md");
const HEAD: &str = "# Flags

A test generates this page from the code. `flotilla COMMAND --help` and `flotilla man COMMAND` have the longer explanations.
etcd's flags that are refused or have no effect are [listed separately](etcd.md#all-flags).
";

fn row(name: &str, arg: &Arg) -> String {
    let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let mut usage = format!("`{name}`");
    if arg.get_action().takes_values() {
        usage = format!("`{arg}`");
        let values = arg.get_possible_values();
        let values = values
            .iter()
            .filter(|value| !value.is_hide_set())
            .map(|value| value.get_name());
        let defaults = arg
            .get_default_values()
            .iter()
            .filter_map(|value| value.to_str());
        let variable = arg.get_env().and_then(|name| name.to_str());
        for (label, items) in [
            ("values", Vec::from_iter(values)),
            ("default", Vec::from_iter(defaults)),
            ("env", Vec::from_iter(variable)),
        ] {
            if !items.is_empty() {
                help += &format!(" [{label}: {}]", items.join(", "));
            }
        }
    }
    if let Some(short) = arg.get_short() {
        usage = format!("`-{short}`, {usage}");
    }
    let [usage, help] = [usage, help].map(|cell| cell.replace('|', "\\|").replace('\n', " "));
    format!("| {usage} | {help} |\n")
}

/// The sections of a command and its subcommands. `described` maps each earlier row to a link to its command, so that shared flags appear once.
fn sections(command: &Command, described: &mut BTreeMap<String, String>) -> String {
    let title = command.get_bin_name().unwrap();
    let link = format!("[`{title}`](#{})", page_name(command));
    let mut rows = String::new();
    let mut shared = BTreeMap::<String, Vec<String>>::new();
    for arg in command.get_arguments() {
        let is_unsupported = arg
            .get_help_heading()
            .is_some_and(|heading| heading.contains("etcd options"));
        if arg.is_hide_set() || arg.get_id() == "help" || is_unsupported {
            continue;
        }
        let name = arg
            .get_long()
            .map_or_else(|| arg.to_string(), |long| format!("--{long}"));
        let row = row(&name, arg);
        let first = described.entry(row.clone()).or_insert_with(|| link.clone());
        if *first == link || arg.is_positional() {
            rows += &row;
        } else {
            shared
                .entry(first.clone())
                .or_default()
                .push(format!("`{name}`"));
        }
    }
    let level = "#".repeat(title.split(' ').count());
    let mut text = format!(
        "\n{level} {title}\n\n{}.\n",
        command
            .get_about()
            .unwrap()
            .to_string()
            .trim_end_matches('.')
    );
    if !rows.is_empty() {
        text += &format!("\n| argument | meaning |\n|---|---|\n{rows}");
    }
    for (first, names) in shared {
        text += &format!("\nAs for {first}: {}.\n", names.join(", "));
    }
    text.extend(visible(command).map(|command| sections(command, described)));
    text
}

#[test]
fn page_matches_the_command_line() {
    let mut root = crate::command().disable_help_subcommand(true);
    root.build();
    let (mut page, mut described) = (HEAD.to_owned(), BTreeMap::new());
    page.extend(visible(&root).map(|command| sections(command, &mut described)));
    if std::env::var_os("UPDATE").is_some() {
        fs::write(PATH, &page).unwrap();
    }
    assert!(
        fs::read_to_string(PATH).unwrap() == page,
        "{PATH} is outdated: UPDATE=1 rewrites it"
    );
}
