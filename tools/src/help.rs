//! The first page of `--help`: the commands in groups, everyday ones first.

use std::fmt::Write as _;

use clap::Command;
use flotilla_cli_common::table::INTO_STRING;

/// Headings, each with the names of its commands.
const GROUPS: [(&str, &str); 6] = [
    ("Everyday", "server put get ls del watch sql status"),
    (
        "Data",
        "keyspaces export import backup snapshot lease txn ranges",
    ),
    (
        "Cluster",
        "member move-leader compact defrag alarm upgrade config",
    ),
    ("Access", "user role auth"),
    ("Repair", "hash log engine recover"),
    ("Other", "consul demo bench sim man completions version"),
];

const EXAMPLE: &str = "\
Example:
  flotilla server &
  flotilla put greeting hello
  flotilla get greeting

`flotilla COMMAND --help` explains a command. Clients of etcd, Consul and PostgreSQL work too.";

/// Replaces the list of subcommands in the help of `root`.
pub(crate) fn grouped(root: Command) -> Command {
    let mut page = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        writeln!(page, "\n{heading}:").expect(INTO_STRING);
        let commands = names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name));
        for command in commands.filter(|command| !command.is_hide_set()) {
            let about = command.get_about().unwrap_or_default();
            writeln!(page, "  {:13}{about}", command.get_name()).expect(INTO_STRING);
        }
    }
    root.help_template(format!("{page}\nOptions:\n{{options}}\n\n{EXAMPLE}\n"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn help_lists_each_visible_command_once_and_the_short_help_of_server_fits_two_screens() {
        let mut root = crate::command();
        let page = root.render_help().to_string();
        for command in root
            .get_subcommands()
            .filter(|one| !one.is_hide_set() && one.get_name() != "help")
        {
            let line = format!("\n  {:13}", command.get_name());
            assert_eq!(page.matches(&line).count(), 1, "{line}");
        }
        let server = root.find_subcommand_mut("server").unwrap();
        let short = server.render_help().to_string();
        assert!(short.lines().count() <= 48, "{short}");
        assert!(
            server
                .render_long_help()
                .to_string()
                .contains("--peer-crl-file")
        );
    }
}
