//! `flotilla put`, `get`, `ls`, `del`, `watch`, `export`, `import` and `keyspaces`: keys from a shell.
//!
//! `target` turns the flags into a `Store`, which hides the kind of the keyspace and whether a server or a directory holds it.

mod consul;
mod etcd;
mod import;
mod input;
mod json;
mod keyspaces;
mod list;
mod local;
mod maps;
mod out;
mod ranged;
mod record;
mod store;
mod target;

use std::ffi::{OsStr, OsString};
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

use crate::failure::{Failure, print};
use crate::output::Output;
use crate::text::escaped;
use import::ImportArgs;
use out::{Out, Progress, count_of_keys};
use record::{HEADER, INCOMPLETE, Record, trailer};
use store::{Event, Expiry, Kind, Store, Visit, Watch};
use target::{Access, TargetArgs};

/// The exit code of `get` for a key that does not exist, so that scripts can tell it from a failure.
const NOT_FOUND: i32 = 4;
/// No keyspace stores a larger value.
const VALUE_BYTES_MAX: u64 = 64 << 20;

#[derive(Subcommand)]
enum KeysCommand {
    /// Write a key
    Put {
        /// The key
        #[arg(value_name = "KEY")]
        name: OsString,
        /// The value; if it is "-" or left out, every byte of standard input
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Delete the key after this many seconds (etcd keyspaces only)
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        ttl: Option<u32>,
        /// Attach the key to this lease, by its hexadecimal id (etcd keyspaces only)
        #[arg(long, value_name = "ID", conflicts_with = "ttl", value_parser = lease_id)]
        lease: Option<i64>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Print the value of a key; exit with 4 if the key does not exist
    Get {
        /// The key
        #[arg(value_name = "KEY")]
        name: OsString,
        /// Print all keys that begin with KEY, each on a line with its value
        #[arg(long)]
        prefix: bool,
        /// Read as of this revision (etcd keyspaces only)
        #[arg(long, value_name = "REVISION", visible_alias = "revision", value_parser = clap::value_parser!(i64).range(1..))]
        rev: Option<i64>,
        /// Print the key and its value as JSON, in the format of `export`
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List keys, with "/" separating folders
    Ls {
        /// List only the keys that begin with this
        prefix: Option<OsString>,
        /// List the keys inside folders too
        #[arg(short, long)]
        recursive: bool,
        /// Print JSON Lines
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Delete a key, or all keys with a prefix
    Del {
        /// The key
        #[arg(value_name = "KEY")]
        name: OsString,
        /// Delete all keys that begin with KEY
        #[arg(long)]
        prefix: bool,
        /// Confirm an empty prefix, which deletes every key
        #[arg(long, requires = "prefix")]
        yes: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Print changes of keys as they happen
    Watch {
        /// Watch only the keys that begin with this
        prefix: Option<OsString>,
        /// Watch only the key that equals PREFIX
        #[arg(long, requires = "prefix")]
        exact: bool,
        /// Begin with the changes of this revision (etcd keyspaces only)
        #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
        from_revision: Option<i64>,
        /// Begin with the transaction of this timestamp (ranged keyspaces only)
        #[arg(long, value_name = "TIMESTAMP", conflicts_with = "from_revision", value_parser = clap::value_parser!(u64).range(1..))]
        from: Option<u64>,
        /// Exit after this many changes
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
        /// Print JSON Lines
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Write a consistent snapshot of keys as JSON Lines
    Export {
        /// Export only the keys that begin with this
        prefix: Option<OsString>,
        /// Write to this file, and replace it only when the export is complete [default: standard output]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Load keys from `flotilla export`, `consul kv export` or `etcdctl get -w json`
    Import {
        #[command(flatten)]
        args: ImportArgs,
        #[command(flatten)]
        target: TargetArgs,
    },
    /// List the keyspaces and SQL databases
    Keyspaces(keyspaces::KeyspacesArgs),
}

/// Reads a lease id, which is hexadecimal as in etcdctl.
pub fn lease_id(text: &str) -> Result<i64, String> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
    (id.map(u64::cast_signed))
        .ok_or_else(|| "expected a hexadecimal id, as `flotilla lease list` prints".to_owned())
}

/// Adds the key commands to the binary's.
pub fn add_commands(command: Command) -> Command {
    KeysCommand::augment_subcommands(command)
}

/// Whether `name` is a key command.
pub fn has_command(name: &str) -> bool {
    KeysCommand::has_subcommand(name)
}

/// Runs the key command that `matches`, those of the whole command line, name.
pub fn run(matches: &ArgMatches) -> Result<(), Failure> {
    let command = KeysCommand::from_arg_matches(matches);
    let command = command.map_err(|error| Failure::Usage(error.to_string()))?;
    let (_, flags) = matches.subcommand().expect("it was parsed above");
    match command {
        KeysCommand::Put {
            name,
            value,
            ttl,
            lease,
            target,
        } => {
            let record = Record::new(key_of(&name)?, value_of(value.as_deref())?);
            let store = target.open(flags, Access::Create)?;
            store.kind().check(&record).map_err(Failure::Usage)?;
            maps::check_put(&*store, &record, None)?;
            match ttl.map(Expiry::Seconds).or(lease.map(Expiry::Lease)) {
                Some(expiry) => store.write_expiring(&record, expiry)?,
                None => store.write(&[record])?,
            }
            store.close()
        }
        KeysCommand::Keyspaces(args) => keyspaces::run(&args),
        KeysCommand::Get {
            name,
            prefix,
            rev,
            json,
            target,
        } => {
            let key = key_or_prefix(name, prefix)?;
            let mut store = target.open(flags, Access::Read)?;
            if let Some(revision) = rev {
                store.read_at(revision)?;
            }
            if prefix {
                let line = |record: Record| match json {
                    true => record.to_json(),
                    false => format!("{} {}", escaped(&record.key), escaped(&record.value)),
                };
                return Out::print(&mut |out| {
                    store.scan(&key, &mut |record| out.line(&line(record)))
                });
            }
            let found = store.get(&key)?;
            drop(store);
            let Some(record) = found else {
                Failure::Failed(format!("the key {} does not exist", escaped(&key))).report();
                std::process::exit(NOT_FOUND);
            };
            Out::print(&mut |out| match (json, io::stdout().is_terminal()) {
                (true, _) => out.line(&record.to_json()),
                (false, true) => out.line(&readable(&record.value)),
                (false, false) => out.write(&record.value),
            })
        }
        KeysCommand::Ls {
            prefix,
            recursive,
            json,
            target,
        } => {
            let (store, prefix) = (target.open(flags, Access::Read)?, prefix_of(prefix));
            Out::print(&mut |out| list::run(&*store, &prefix, recursive, json, out))
        }
        KeysCommand::Del {
            name,
            prefix,
            yes,
            json,
            target,
        } => {
            if prefix && name.is_empty() && !yes {
                let text = "an empty prefix deletes every key of the keyspace; confirm with --yes";
                return Err(Failure::Usage(text.to_owned()));
            }
            let key = key_or_prefix(name, prefix)?;
            let store = target.open(flags, Access::Write)?;
            if !prefix {
                maps::check_delete(&*store, &key)?;
            }
            let deleted = store.delete(&key, prefix)?;
            store.close()?;
            print(&match json {
                true => format!("{{\"deleted\":{deleted}}}\n"),
                false => format!("deleted {}\n", count_of_keys(deleted)),
            })
        }
        KeysCommand::Watch {
            prefix,
            exact,
            from_revision,
            from,
            count,
            json,
            target,
        } => {
            let request = Watch {
                key: match exact {
                    true => key_of(&prefix.unwrap_or_default())?,
                    false => prefix_of(prefix),
                },
                is_prefix: !exact,
                from_revision,
                from,
            };
            let store = target.open(flags, Access::Read)?;
            if from.is_some() && store.kind() != Kind::Ranged {
                let text =
                    "--from needs a ranged keyspace; for an etcd keyspace, use --from-revision";
                return Err(Failure::Usage(text.to_owned()));
            }
            Out::print(&mut |out| watch(&*store, &request, count, json, out))
        }
        KeysCommand::Export {
            prefix,
            output,
            target,
        } => {
            let prefix = prefix_of(prefix);
            let scan = |visit: Visit<'_>| {
                let store = target.open(flags, Access::Read)?;
                maps::export_descriptor(&*store, &prefix, visit)?;
                store.scan_all(&prefix, visit)
            };
            match output.filter(|path| path.as_os_str() != "-") {
                Some(path) => export_to_file(&scan, &path),
                None => export(&scan, &mut Out::stdout()).map(drop),
            }
        }
        KeysCommand::Import { args, target } => {
            import::run(&args, &|| target.open(flags, Access::Create))
        }
    }
}

fn key_of(argument: &OsStr) -> Result<Bytes, Failure> {
    match argument.is_empty() {
        true => Err(Failure::Usage("the key is empty".to_owned())),
        false => Ok(Bytes::copy_from_slice(argument.as_bytes())),
    }
}

fn key_or_prefix(argument: OsString, is_prefix: bool) -> Result<Bytes, Failure> {
    match is_prefix {
        true => Ok(prefix_of(Some(argument))),
        false => key_of(&argument),
    }
}

fn prefix_of(argument: Option<OsString>) -> Bytes {
    Bytes::copy_from_slice(argument.unwrap_or_default().as_bytes())
}

fn value_of(argument: Option<&OsStr>) -> Result<Bytes, Failure> {
    if let Some(value) = argument.filter(|value| *value != "-") {
        return Ok(Bytes::copy_from_slice(value.as_bytes()));
    }
    let mut value = Vec::new();
    if argument.is_some() || !io::stdin().is_terminal() {
        let mut input = io::stdin().take(VALUE_BYTES_MAX + 1);
        let read = input.read_to_end(&mut value);
        read.map_err(|error| Failure::failed("reading standard input", error))?;
    }
    // `put KEY $UNSET` in a script must not erase a value.
    if argument.is_none() && value.is_empty() {
        let text =
            "no value: give it as an argument or on standard input; use '' for an empty value";
        return Err(Failure::Usage(text.to_owned()));
    }
    if value.len() as u64 > VALUE_BYTES_MAX {
        let text = format!("the value has more than {VALUE_BYTES_MAX} bytes");
        return Err(Failure::Usage(text));
    }
    Ok(value.into())
}

/// A value for a terminal: its lines stay lines, and everything that could act on the terminal is escaped.
fn readable(value: &[u8]) -> String {
    let value = value.strip_suffix(b"\n").unwrap_or(value);
    let lines: Vec<_> = value.split(|byte| *byte == b'\n').map(escaped).collect();
    lines.join("\n")
}

fn watch(
    store: &dyn Store,
    request: &Watch,
    count: Option<u64>,
    json: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let mut seen = 0;
    store.watch(request, &mut |event: Event| {
        let (revision, key) = (event.revision, escaped(&event.record.key));
        out.line(&match (json, event.is_delete) {
            (true, _) => (event.record).to_event_json(revision, event.is_delete, event.is_last),
            (false, true) => format!("{revision} del {key}"),
            (false, false) => format!("{revision} put {key} {}", escaped(&event.record.value)),
        })?;
        out.flush()?;
        seen += 1;
        Ok(count != Some(seen))
    })
}

/// Opens a keyspace, and visits the keys of an export.
type Scan<'a> = &'a dyn Fn(Visit<'_>) -> Result<(), Failure>;

/// Returns the number of keys. A closed pipe is a failure here, because the reader has only a part of the snapshot.
fn export(scan: Scan<'_>, out: &mut Out) -> Result<u64, Failure> {
    // From here on, `import` notices if this process fails or is killed.
    out.line(HEADER)?;
    out.flush()?;
    let mut progress = Progress::beside(out, "exported");
    let scanned = scan(&mut |record| {
        progress.add(1);
        out.line(&record.to_json())
    });
    let scanned = scanned.and_then(|()| out.line(&trailer(progress.count())));
    if scanned.is_err() {
        // `import` refuses this line. If the output has failed too, the exit code remains.
        let _ = out.line(INCOMPLETE);
    }
    let flushed = out.flush();
    let incomplete =
        |failure: Failure| failure.map(|text| format!("the export is incomplete: {text}"));
    scanned.and(flushed).map_err(incomplete)?;
    Ok(progress.count())
}

fn export_to_file(scan: Scan<'_>, path: &Path) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::failed(path.display(), error);
    let output = Output::open(path).map_err(failed)?;
    let exported = (output.file.try_clone().map_err(failed))
        .and_then(|file| export(scan, &mut Out::file(file, path)));
    match exported {
        Ok(count) => {
            output.finish().map_err(failed)?;
            out::note(&format!("exported {}", count_of_keys(count)));
            Ok(())
        }
        Err(failure) => {
            output.discard();
            Err(failure)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_on_a_terminal_keeps_its_lines_and_loses_its_escapes() {
        assert_eq!(readable(b"a\n\x1b[2J\r\xff\n"), "a\n\\x1b[2J\\r\\xff");
    }
}
