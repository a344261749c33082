//! `flotilla ranges` and `flotilla txn`: ranged keyspaces from a shell.

mod ask;
mod backup;
mod line;
mod placement;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kv_server::pb_ranged as pb;
use pb::change_request::Change;

use crate::failure::{Failure, print};
use ask::ServerArgs;

/// Flags of `flotilla ranges`.
#[derive(Args, Debug)]
pub(crate) struct RangesArgs {
    #[command(subcommand)]
    command: RangesCommand,
}

#[derive(Debug, Subcommand)]
enum RangesCommand {
    /// Create a ranged keyspace; one that is there with the same settings stays as it is
    Create {
        /// 1 to 63 of a-z, 0-9 and "-", not first
        name: String,
        /// Seconds for which the past can be read, from 180
        #[arg(long, value_name = "SECONDS", default_value_t = 600)]
        history: u32,
        /// Spread the keys by their hashes; then they have no order
        #[arg(long)]
        hashed: bool,
        /// Spread them over so many ranges
        #[arg(long, value_name = "COUNT", default_value_t = 1, requires = "hashed")]
        ranges: u32,
        /// Keep each range on so many members, as far as there are enough [default: 3]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        replicas: Option<u32>,
        /// Begin a further range at this key; may be given several times, in order
        #[arg(long, value_name = "KEY", conflicts_with = "hashed")]
        split: Vec<String>,
        /// Split a range that has more keys and values than this [default: 256]
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
        split_mib: Option<u32>,
        /// Split a range that gets more requests a second, if another member can lead a half [default: 10000]
        #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
        split_requests: Option<u32>,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Let a new range begin at a key; no data is copied
    Split {
        /// The keyspace
        name: String,
        /// The first key of the new range
        #[arg(value_name = "KEY")]
        first: String,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Let another member lead a range
    Lead {
        /// The keyspace
        name: String,
        /// The number of the range, as `list` prints it
        range: u64,
        /// The id of the member, in hexadecimal
        #[arg(value_parser = member_id)]
        member: u64,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Move the replica of a range from one member to another, and wait until it is there
    Move {
        /// The keyspace
        name: String,
        /// The number of the range, as `list` prints it
        range: u64,
        /// The id of a member that holds it, in hexadecimal
        #[arg(value_parser = member_id)]
        from: u64,
        /// The id of a member that does not
        #[arg(value_parser = member_id)]
        to: u64,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Move all ranges away from a member, and wait until it holds none
    Drain {
        /// The id of the member, in hexadecimal
        #[arg(value_parser = member_id)]
        member: u64,
        /// Let the member hold ranges again
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Remove a keyspace, and destroy its keys on all members
    Drop {
        /// The keyspace
        name: String,
        /// Confirm it; it cannot be undone
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Save the settings and keys of a keyspace as of one moment
    Backup {
        /// The keyspace
        name: String,
        /// The file to write, for its owner alone; one that is there is replaced once the new one is complete
        file: PathBuf,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// Create a keyspace from a backup; use it once this has ended
    Restore {
        /// The new keyspace
        name: String,
        /// The backup: a file, since it is read twice
        file: PathBuf,
        #[command(flatten)]
        server: ServerArgs,
    },
    /// List the ranges of all keyspaces, or of one
    List {
        /// The keyspace
        name: Option<String>,
        #[command(flatten)]
        server: ServerArgs,
    },
}

fn member_id(text: &str) -> Result<u64, &'static str> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
    id.ok_or("expected the hexadecimal id of a member, as `flotilla ranges list` prints it")
}

/// Flags of `flotilla txn`.
#[derive(Args, Debug)]
#[command(after_help = line::HELP)]
pub(crate) struct TxnArgs {
    /// The ranged keyspace
    #[arg(long, short)]
    keyspace: String,
    /// Read as of just before this timestamp, which an earlier answer had
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    at: u64,
    /// Operations, each as one argument: all of them take effect, or none
    #[arg(required = true, value_name = "OPERATION")]
    operations: Vec<String>,
    #[command(flatten)]
    server: ServerArgs,
}

/// Runs `flotilla ranges`.
pub(crate) fn run(args: &RangesArgs) -> Result<(), Failure> {
    let (answer, is_json) = match &args.command {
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
            (server.create(request)?, server.json)
        }
        RangesCommand::Split {
            name,
            first,
            server,
        } => (
            server.change(name, Change::Split(first.clone().into()))?,
            server.json,
        ),
        RangesCommand::Lead {
            name,
            range,
            member,
            server,
        } => {
            let (range, to) = (*range, *member);
            (
                server.change(name, Change::Lead(pb::Lead { range, to }))?,
                server.json,
            )
        }
        RangesCommand::Move {
            name,
            range,
            from,
            to,
            server,
        } => {
            let (range, from, to) = (*range, *from, *to);
            let replica = pb::MoveReplica { range, from, to };
            (placement::move_replica(server, name, replica)?, server.json)
        }
        RangesCommand::Drain {
            member,
            undo,
            server,
        } => {
            return match undo {
                true => placement::undrain(server, *member),
                false => placement::drain(server, *member),
            };
        }
        RangesCommand::Drop { name, yes, server } => {
            return placement::drop_keyspace(server, name, *yes);
        }
        RangesCommand::Backup { name, file, server } => return backup::save(server, name, file),
        RangesCommand::Restore { name, file, server } => {
            return backup::restore(server, name, file);
        }
        RangesCommand::List { name, server } => {
            let keyspace = name.clone().unwrap_or_default();
            (server.list(pb::ListRequest { keyspace })?, server.json)
        }
    };
    print(&match is_json {
        true => line::keyspaces_as_json(&answer),
        false => line::keyspaces(&answer),
    })
}

/// Runs `flotilla txn`. A check that does not hold ends it with an error, after what was found.
pub(crate) fn run_txn(args: &TxnArgs) -> Result<(), Failure> {
    let operations = args.operations.iter().map(|text| line::operation(text));
    let operations = operations.collect::<Result<Vec<_>, _>>();
    let request = pb::ExecuteRequest {
        keyspace: args.keyspace.clone(),
        at: args.at,
        operations: operations.map_err(Failure::Usage)?,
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
