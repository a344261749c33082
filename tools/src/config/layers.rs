//! Gathers the value of every option from its layers, and remembers where each came from: flag over environment over
//! file over default. It does not judge values; `mod.rs` does, in one place.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::file;
use super::forms::as_bool;
use super::options::{Kind, Support, aliases, options};

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Default,
    /// File and line.
    File(PathBuf, usize),
    /// The variable's name.
    Env(String),
    Flag,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path, line) => write!(f, "{}:{line}", path.display()),
            Self::Env(name) => write!(f, "environment, {name}"),
            Self::Flag => f.write_str("flag"),
        }
    }
}

/// One option's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    pub(crate) value: String,
    pub(crate) origin: Origin,
}

/// The value of every option, by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    values: BTreeMap<&'static str, Setting>,
    /// Keys of the file that set no option.
    pub(super) ignored: super::found::Ignored,
}

impl Settings {
    /// The setting of an option of the table.
    pub(crate) fn get(&self, name: &str) -> &Setting {
        self.values
            .get(name)
            .expect("each option of the table has a value")
    }

    /// Gives an option a value that follows from another option, whose origin it takes.
    pub(super) fn set(&mut self, name: &'static str, value: String, origin: &Origin) {
        let origin = origin.clone();
        self.values.insert(name, Setting { value, origin });
    }

    /// Gives an option its default. Returns false if there is no such option, or if it was not set.
    pub(super) fn reset(&mut self, name: &str) -> bool {
        let Some(opt) = options().find(|opt| opt.name == name) else {
            return false;
        };
        let default = Setting {
            value: opt.default.to_owned(),
            origin: Origin::Default,
        };
        let before = self.values.insert(opt.name, default);
        before.is_some_and(|before| before.origin != Origin::Default)
    }
}

/// The options that `-h` shows. `--help` shows all.
const EVERYDAY: &str = "name data-dir address ports join dev consul auto-compaction-retention cert-file key-file trusted-ca-file log-level";

/// Adds the flag of every option to a subcommand.
pub(crate) fn add_flags(mut command: Command) -> Command {
    command = command.arg(
        Arg::new("config-file")
            .long("config-file")
            .value_name("FILE")
            .overrides_with("config-file")
            .help(
                "Configuration file: TOML with the flag names as keys, or etcd's YAML [env: FLOTILLA_CONFIG_FILE]",
            ),
    );
    for opt in options() {
        let mut help = match opt.support {
            Support::Only(..) if opt.default.is_empty() => format!("Must be empty; {}", opt.help),
            Support::Only(..) => format!("Must be {}; {}", opt.default, opt.help),
            Support::Full | Support::Idle(..) => opt.help.to_owned(),
        };
        if !opt.default.is_empty() && !matches!(opt.support, Support::Only(..)) {
            help.push_str(&format!(" [default: {}]", opt.default));
        }
        let arg = Arg::new(opt.name)
            .long(opt.name)
            .value_name("VALUE")
            .aliases(aliases(opt.name))
            .hide_short_help(!EVERYDAY.split_whitespace().any(|name| name == opt.name))
            .help(help);
        let arg = match opt.support {
            Support::Idle(..) => {
                arg.help_heading("etcd options that are accepted but have no effect")
            }
            Support::Only(..) => {
                arg.help_heading("Unsupported etcd options (only the value shown is accepted)")
            }
            Support::Full => arg,
        };
        command = command.arg(match opt.kind {
            // A value below zero is refused for what it says, not taken for a flag. The last one counts, as in Go.
            Kind::Text | Kind::Duration => {
                arg.allow_negative_numbers(true).overrides_with(opt.name)
            }
            Kind::List => arg.action(ArgAction::Append),
            Kind::Bool => arg
                .overrides_with(opt.name)
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true"),
        });
    }
    command
}

/// The variables that name a configuration file, the one that wins first.
pub(super) const CONFIG_FILES: &[&str] = &["FLOTILLA_CONFIG_FILE", "ETCD_CONFIG_FILE"];

/// Reads all layers. `env` is the environment, given so that a test can choose it. Variables of etcd that are empty do not
/// count, as in etcd.
pub(crate) fn gather(
    flags: &ArgMatches,
    env: impl Fn(&str) -> Option<OsString>,
) -> Result<Settings, String> {
    let env =
        |name: &str| env(name).filter(|value| !name.starts_with("ETCD_") || !value.is_empty());
    let env_text = |name: &str| match env(name).map(OsString::into_string) {
        None => Ok(None),
        Some(Ok(text)) => Ok(Some(text)),
        Some(Err(_)) => Err(format!("environment, {name}: expected UTF-8")),
    };
    let file = match flags.get_one::<String>("config-file") {
        Some(path) => Some(path.clone()),
        None => {
            let mut named = CONFIG_FILES.iter().map(|name| env_text(name));
            named.find_map(Result::transpose).transpose()?
        }
    };
    let file = file
        .map(|path| file::read(Path::new(&path)))
        .transpose()?
        .unwrap_or_default();
    let mut settings = BTreeMap::new();
    for opt in options() {
        let given = flags.get_many::<String>(opt.name);
        let flag = given.map(|values| {
            let values: Vec<_> = values.map(String::as_str).collect();
            (values.join(","), Origin::Flag)
        });
        let from_env = || -> Result<_, String> {
            for name in opt.env_names() {
                if let Some(value) = env_text(&name)? {
                    return Ok(Some((value, Origin::Env(name))));
                }
            }
            Ok(None)
        };
        let (value, origin) = match flag {
            Some(found) => found,
            None => match from_env()? {
                Some(found) => found,
                None => match file.settings.get(opt.name) {
                    Some(setting) => (setting.value.clone(), setting.origin.clone()),
                    None => (opt.default.to_owned(), Origin::Default),
                },
            },
        };
        let value = match opt.kind {
            Kind::Bool => as_bool(value),
            Kind::Text | Kind::Duration | Kind::List => value,
        };
        settings.insert(opt.name, Setting { value, origin });
    }
    Ok(Settings {
        values: settings,
        ignored: file.ignored,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn flags(args: &[&str]) -> ArgMatches {
        add_flags(Command::new("server"))
            .try_get_matches_from(args)
            .unwrap()
    }

    #[test]
    fn gather_all_layers_set_the_flag_wins_then_environment_then_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flotilla.toml");
        fs::write(
            &path,
            "# comment\nname = \"file\"\nmax-txn-ops = 7\nlog-level = \"warn\"\n",
        )
        .unwrap();
        let path = path.to_str().unwrap();
        let flags = flags(&["server", "--config-file", path, "--name", "flag"]);
        let env = |name: &str| match name {
            "FLOTILLA_NAME" | "FLOTILLA_MAX_TXN_OPS" => Some(OsString::from("9")),
            _ => None,
        };
        let settings = gather(&flags, env).unwrap();
        let get = |name: &str| {
            let setting = settings.get(name);
            (setting.value.clone(), setting.origin.to_string())
        };
        assert_eq!(get("name"), ("flag".into(), "flag".into()));
        assert_eq!(
            get("max-txn-ops"),
            ("9".into(), "environment, FLOTILLA_MAX_TXN_OPS".into())
        );
        assert_eq!(get("log-level"), ("warn".into(), format!("{path}:4")));
        assert_eq!(get("log-format"), ("text".into(), "default".into()));
    }

    #[test]
    fn gather_variables_of_etcd_count_where_ours_are_not_set() {
        let env = |name: &str| match name {
            "ETCD_NAME" => Some(OsString::from("theirs")),
            "ETCD_MAX_TXN_OPS" => Some(OsString::from("5")),
            "FLOTILLA_MAX_TXN_OPS" => Some(OsString::from("9")),
            _ => None,
        };
        let settings = gather(&flags(&["server"]), env).unwrap();
        let get = |name: &str| settings.get(name).origin.to_string();
        assert_eq!(settings.get("name").value, "theirs");
        assert_eq!(get("name"), "environment, ETCD_NAME");
        assert_eq!(settings.get("max-txn-ops").value, "9");
        assert_eq!(get("max-txn-ops"), "environment, FLOTILLA_MAX_TXN_OPS");
    }

    #[test]
    fn gather_empty_variable_of_etcd_does_not_count() {
        let env = |name: &str| match name {
            "ETCD_NAME" | "ETCD_CONFIG_FILE" | "FLOTILLA_DATA_DIR" => Some(OsString::new()),
            _ => None,
        };
        let settings = gather(&flags(&["server"]), env).unwrap();
        assert_eq!(settings.get("name").value, "default");
        assert_eq!(settings.get("data-dir").value, "");
    }

    #[test]
    fn gather_flag_given_twice_the_last_one_counts_but_keyspaces_stay() {
        let args = [
            "server",
            "--name=a",
            "--auto-tls",
            "--keyspace=a=http://a:1",
            "--name=b",
            "--auto-tls=F",
            "--keyspace=b=http://b:1",
            "--experimental-max-learners=2",
            "--max-learners=3",
        ];
        let settings = gather(&flags(&args), |_| None).unwrap();
        let get = |name: &str| settings.get(name).value.as_str();
        assert_eq!(get("name"), "b");
        assert_eq!(get("auto-tls"), "false");
        assert_eq!(get("max-learners"), "3");
        assert_eq!(get("keyspace"), "a=http://a:1,b=http://b:1");
    }

    #[test]
    fn flags_boolean_without_value_means_true() {
        let flags = flags(&["server", "--auto-tls", "--name", "x"]);
        assert_eq!(
            gather(&flags, |_| None).unwrap().get("auto-tls").value,
            "true"
        );
    }
}
