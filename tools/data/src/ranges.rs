//! `flotilla ranges` and `flotilla txn`: ranged keyspaces from a shell. `flotilla upgrade` is here too, since it uses the same connection.

mod admin;
mod ask;
mod backup;
mod line;
mod names;
mod placement;
mod quoted;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use flotilla_ranges::pb;
use pb::change_request::Change;

use crate::failure::{Failure, print, warn};
use crate::text::escaped;
pub(crate) use admin::{databases, keyspace_of_database};
use ask::ServerArgs;
pub(crate) use ask::needs_login;
pub(crate) use backup::summarize_backup;

/// Flags of `flotilla ranges`.
#[derive(Args, Debug)]
pub struct RangesArgs {
    #[command(subcommand)]
    command: RangesCommand,
}

#[derive(Debug, Subcommand)]
enum RangesCommand {
    /// Create a ranged keyspace; does nothing if it exists with the same settings
    Create {
        /// Name of the keyspace: 1 to 63 characters from a-z, 0-9 and "-", not starting with "-"
        name: String,
        /// How long old versions stay readable, in seconds (minimum 180)
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        history: u32,
        /// Shard keys by hash; scans then do not return them in key order
        #[arg(long)]
        hashed: bool,
        /// Initial number of ranges; requires --hashed
        #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "hashed")]
        ranges: u32,
        /// Replicas per range, limited by the number of members [default: one per voter, from 3 to 5]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        replicas: Option<u32>,
        /// Start an additional range at this key; repeatable, in ascending order
        #[arg(long, value_name = "KEY", conflicts_with = "hashed")]
        split: Vec<String>,
        /// Split a range when its keys and values exceed this size [default: 256]
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
        split_mib: Option<u32>,
        /// Split a range above this many requests per second, if another member can lead one half [default: 10000]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        split_requests: Option<u32>,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Change the settings of a keyspace
    Set {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// How long old versions stay readable, in seconds (minimum 180)
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        history: Option<u32>,
        /// Replicas per range; the cluster adds or removes them in the background
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..), required_unless_present_any = ["history", "quota_mib"])]
        replicas: Option<u32>,
        /// Refuse puts once the keys and their current values reach this size; 0 removes the quota
        #[arg(long, value_name = "MIB")]
        quota_mib: Option<u32>,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Split a range at a key; no data is copied
    Split {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// The first key of the new range
        #[arg(value_name = "KEY")]
        first: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Merge the small ranges between two keys into one
    Merge {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// A key of the first range [default: the start of the keyspace]
        from: Option<String>,
        /// The key before which the interval ends [default: the end of the keyspace]
        to: Option<String>,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Transfer the leadership of a range to another member
    Lead {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// Range number, from `ranges list`; 0 is the range directory, whose leader is the timestamp oracle
        range: u64,
        /// Name or hexadecimal id of the member
        member: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Move a replica of a range to another member, and wait for the move to finish
    Move {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// Range number, from `ranges list`
        range: u64,
        /// Name or hexadecimal id of a member that has a replica of the range
        from: String,
        /// Name or hexadecimal id of the destination member, which must not have one
        to: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Move all replicas off a member, and wait until it has none
    Drain {
        /// Name or hexadecimal id of the member
        member: String,
        /// Cancel the drain, so that the member can receive replicas again
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Delete a keyspace and its keys on all members
    Drop {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// Confirm the deletion, which cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Save a consistent backup of a keyspace's settings and keys
    Backup {
        /// The keyspace, or sql:NAME for a SQL database
        name: String,
        /// The file to write, with mode 0600. An existing file is replaced only when the backup is complete
        file: PathBuf,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Create a keyspace from a backup; it refuses requests until this finishes
    Restore {
        /// The new keyspace, or sql:NAME for a new SQL database
        name: String,
        /// A file from `ranges backup`; not a pipe, because it is read twice
        file: PathBuf,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// List the ranges of all keyspaces, or of one
    List {
        /// The keyspace, or sql:NAME for a SQL database
        name: Option<String>,
        /// Show the size of each range; the members read all keys for this
        #[arg(long)]
        sizes: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
}

/// Flags of `flotilla txn`.
#[derive(Args, Debug)]
#[command(after_help = line::HELP)]
pub struct TxnArgs {
    /// A keyspace created with `flotilla ranges create`; etcd and Consul keyspaces are not supported
    #[arg(long, short)]
    keyspace: String,
    /// Read the state just before this timestamp, taken from an earlier response
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    at: u64,
    /// Interpret quotes in operations, so that keys and values can contain any bytes
    #[arg(long)]
    quoted: bool,
    /// Operations, one per argument; they are applied atomically
    #[arg(required = true, value_name = "OPERATION")]
    operations: Vec<String>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Flags of `flotilla upgrade`.
#[derive(Args, Debug)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    command: UpgradeCommand,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Enable the features of this version once all members run it; members of older versions are refused afterwards
    Finish {
        #[command(flatten)]
        server: ServerArgs,
    },
}

/// Runs `flotilla upgrade`.
pub fn run_upgrade(args: &UpgradeArgs) -> Result<(), Failure> {
    let UpgradeCommand::Finish { server } = &args.command;
    admin::finish_upgrade(server)
}

/// Runs `flotilla ranges`.
pub fn run(args: &RangesArgs) -> Result<(), Failure> {
    run_command(&args.command).map_err(|failure| match &args.command {
        RangesCommand::Set { name, server, .. }
        | RangesCommand::Split { name, server, .. }
        | RangesCommand::Merge { name, server, .. }
        | RangesCommand::Lead { name, server, .. }
        | RangesCommand::Move { name, server, .. }
        | RangesCommand::Drop { name, server, .. }
        | RangesCommand::Backup { name, server, .. }
        | RangesCommand::List {
            name: Some(name),
            server,
            ..
        } => server.suggest_database(name, failure),
        _ => failure,
    })
}

fn run_command(command: &RangesCommand) -> Result<(), Failure> {
    let (answer, server) = match command {
        RangesCommand::Create {
            name,
            history,
            hashed,
            ranges,
            replicas,
            split,
            split_mib,
            split_requests,
            server,
        } => {
            let request = pb::CreateRequest {
                name: name.clone(),
                history_seconds: *history,
                hashed: *hashed,
                ranges: *ranges,
                split_keys: split.iter().map(|key| key.clone().into()).collect(),
                split_bytes: u64::from(split_mib.unwrap_or(0)) << 20,
                split_requests: split_requests.unwrap_or(0),
                replicas: replicas.unwrap_or(0),
            };
            (server.create(request)?, server)
        }
        RangesCommand::Split {
            name,
            first,
            server,
        } => (
            server.change(&server.keyspace(name)?, Change::Split(first.clone().into()))?,
            server,
        ),
        RangesCommand::Merge {
            name,
            from,
            to,
            server,
        } => {
            let [start, end] = [from, to].map(|key| key.clone().unwrap_or_default().into());
            let keyspace = server.keyspace(name)?;
            (
                admin::merge(
                    server,
                    pb::MergeRequest {
                        keyspace,
                        start,
                        end,
                    },
                )?,
                server,
            )
        }
        RangesCommand::Lead {
            name,
            range,
            member,
            server,
        } => {
            let (range, to) = (*range, server.names_for(&[member.as_str()])?.id(member)?);
            (
                server.change(
                    &server.keyspace(name)?,
                    Change::Lead(pb::Lead { range, to }),
                )?,
                server,
            )
        }
        RangesCommand::Move {
            name,
            range,
            from,
            to,
            server,
        } => {
            let names = server.names_for(&[from.as_str(), to.as_str()])?;
            let (range, from, to) = (*range, names.id(from)?, names.id(to)?);
            let replica = pb::MoveReplica { range, from, to };
            (
                placement::move_replica(server, &server.keyspace(name)?, replica)?,
                server,
            )
        }
        RangesCommand::Drain {
            member,
            undo,
            server,
        } => {
            let names = server.names_for(&[member.as_str()])?;
            let member = names.id(member)?;
            let label = names.label(member);
            return match undo {
                true => placement::undrain(server, member, &label),
                false => placement::drain(server, member, &label),
            };
        }
        RangesCommand::Drop { name, yes, server } => {
            return placement::drop_keyspace(server, name, *yes);
        }
        RangesCommand::Backup { name, file, server } => return backup::save(server, name, file),
        RangesCommand::Restore { name, file, server } => {
            return backup::restore(server, name, file);
        }
        RangesCommand::Set {
            name,
            history,
            replicas,
            quota_mib,
            server,
        } => {
            let request = pb::ConfigureRequest {
                keyspace: server.keyspace(name)?,
                history_seconds: history.unwrap_or(0),
                replicas: replicas.unwrap_or(0),
                quota_bytes: quota_mib.map(|mib| u64::from(mib) << 20),
            };
            return admin::configure(server, request);
        }
        RangesCommand::List {
            name,
            sizes,
            server,
        } => {
            let keyspace = server.keyspace(name.as_deref().unwrap_or_default())?;
            return admin::list(server, keyspace, *sizes);
        }
    };
    print(&match server.json {
        true => line::keyspaces_as_json(&answer),
        false => {
            let databases = server.connected_to_admin(async |_, mut admin| admin.databases().await);
            admin::shown(server, &answer, &databases.unwrap_or_default())?
        }
    })
}

/// Runs `flotilla txn`. A check that does not hold ends it with an error, after what was found.
pub fn run_txn(args: &TxnArgs) -> Result<(), Failure> {
    let mut operations = Vec::new();
    for text in &args.operations {
        let operation = match args.quoted {
            true => line::quoted_operation(text),
            false => line::operation(text),
        };
        let operation = operation.map_err(Failure::Usage)?;
        if let Some(key) = line::key_with_quote(&operation).filter(|_| !args.quoted) {
            warn(&format!(
                "the quote is part of the key {}; add --quoted to have quotes interpreted",
                escaped(key)
            ));
        }
        operations.push(operation);
    }
    let request = pb::ExecuteRequest {
        keyspace: args.keyspace.clone(),
        at: args.at,
        operations,
        ..pb::ExecuteRequest::default()
    };
    let answer = args.server.execute(request.clone())?;
    print(&match args.server.json {
        true => line::answer_as_json(&answer),
        false => line::answer(&request, &answer),
    })?;
    match answer.status() {
        pb::execute_response::Status::Committed => Ok(()),
        pb::execute_response::Status::CheckFailed => Err(Failure::Told),
    }
}
