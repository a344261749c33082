//! `flotilla snapshot save|status|restore`: backups as one file, and data directories made from them.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use flotilla_backup::{FileIndex, is_archive_file};
use flotilla_cli_common::connect::{ConnectArgs, Connector, explain, runtime};
use flotilla_etcd::api::STORAGE_VERSION;
use flotilla_etcd::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use flotilla_etcd::pb::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use flotilla_keyspace::mvcc::{BackupInfo, BackupReader};
use flotilla_node::{RestoreOptions, restore_backup, restore_from};
use raft_log::vfs::{RealFs, SharedVfs};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::Streaming;

use super::{all, etcd};
use crate::failure::failure_of;
use crate::failure::{Cause, Failure, print};
use crate::new_member::{NewMemberArgs, ServerSettings};
use crate::output::Output;
use flotilla_cli_common::table::columns;

/// How long connecting may take, and then logging in.
const CONNECT: Duration = Duration::from_secs(10);
/// How long the server may take for the next part: it reads all of its data before the first.
const NEXT_PART: Duration = Duration::from_secs(600);

/// The response metadata in which the server lists the keyspaces that the backup leaves out.
const OMITTED: &str = "flotilla-omitted-keyspaces";
/// The request metadata that asks for one keyspace alone.
const KEYSPACE_ONLY: &str = "flotilla-keyspace-only";
const OTHER_BACKUPS: &str = "`flotilla backup save` saves all keyspaces as of one moment";

#[derive(Args, Debug)]
pub(super) struct SaveArgs {
    /// The file to write, with mode 0600. An existing file is replaced only when the backup is complete. A pipe or device receives the
    /// backup as a stream
    file: PathBuf,
    /// Save only the keyspace that is served at --endpoints. This works without a majority
    #[arg(long)]
    keyspace_only: bool,
    #[command(flatten)]
    server: ConnectArgs,
}

#[derive(Args, Debug)]
pub(super) struct StatusArgs {
    /// The backup file
    file: PathBuf,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    /// The backup file
    file: PathBuf,
    #[command(flatten)]
    member: NewMemberArgs,
    /// Accept a backup whose final checksum is missing or wrong, and a file of etcd that may lack writes
    #[arg(long)]
    skip_hash_check: bool,
    /// Increase the revision by this amount; requires --mark-compacted
    #[arg(long, default_value_t = 0, requires = "mark_compacted", value_parser = clap::value_parser!(i64).range(0..=1 << 48))]
    bump_revision: i64,
    /// Mark all revisions up to the latest as compacted, so that watchers resynchronize; requires --bump-revision
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,
}

/// Gets a backup from a server.
pub(super) fn save(args: &SaveArgs) -> Result<(), Failure> {
    let name = args.file.display().to_string();
    if args.file.file_name().is_none() {
        return Err(Failure::Usage(format!("{name:?} is not a valid file name")));
    }
    let mut connector = args.server.open(CONNECT)?;
    connector.call_timeout = None;
    let written = |error: io::Error| Failure::failed(format!("writing {name}"), error);
    // Before the server begins to read all of its data.
    let output = Output::open(&args.file).map_err(written)?;
    let is_stream = output.is_stream();
    let mut omitted = None;
    let saved = output.file.try_clone().map_err(written).and_then(|to| {
        let incoming = Incoming::begin(&connector, to, args.keyspace_only)?;
        let url = incoming.url.clone();
        let failure = Arc::clone(&incoming.failure);
        omitted.clone_from(&incoming.omitted);
        let read = verify(incoming);
        // The cause of an early end; the reader knows only that something is missing.
        let failure = failure
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        match failure {
            Some(Broken::Endpoint(error)) => Err(Failure::failed(
                format!("fetching a backup from {url}"),
                error,
            )),
            Some(Broken::Output(error)) => Err(written(error)),
            None => read.map_err(|error| Failure::of_file(&args.file, &error)),
        }
    });
    let (content, len) = match saved {
        Ok(saved) => output.finish().map_err(written).map(|()| saved)?,
        Err(failure) => {
            output.discard();
            return Err(failure);
        }
    };
    let text = format!("saved {content}, {len} bytes, to {name}\n");
    if is_stream {
        // The backup may have gone to standard output, so this goes to standard error; a closed one is no failure.
        let _ = io::stderr().write_all(text.as_bytes());
    } else {
        print(&text)?;
    }
    let warning = match omitted.as_deref() {
        Some("") => return Ok(()),
        Some(names) => format!("not in this backup: {names}"),
        None => {
            "this backup holds one keyspace, and the server does not report whether it has others"
                .to_owned()
        }
    };
    let _ = writeln!(io::stderr(), "warning: {warning}\n{OTHER_BACKUPS}");
    Ok(())
}

/// Reads a backup to its end. Returns what it holds, and its length.
fn verify(mut incoming: Incoming) -> io::Result<(String, u64)> {
    let mut start = Vec::new();
    incoming.by_ref().take(8).read_to_end(&mut start)?;
    let has_all = is_archive_file(&start);
    let mut backup = io::Cursor::new(start).chain(incoming);
    if has_all {
        return Ok((
            "all keyspaces".to_owned(),
            FileIndex::read(&mut backup)?.len,
        ));
    }
    let info = BackupReader::open(Box::new(backup))?.inspect(true)?;
    let content = format!("revision {} with {} keys", info.revision, info.keys);
    Ok((content, info.file_len))
}

/// Why a backup ended early.
enum Broken {
    Endpoint(String),
    Output(io::Error),
}

/// A backup as it comes from a server: what is read of it was written to a file before.
struct Incoming {
    runtime: Runtime,
    url: String,
    parts: Streaming<SnapshotResponse>,
    /// The keyspaces that the backup leaves out; none if the server does not report them.
    omitted: Option<String>,
    /// Of the last part, what was not read yet.
    rest: Bytes,
    to: File,
    failure: Arc<Mutex<Option<Broken>>>,
}

impl Incoming {
    fn begin(connector: &Connector, to: File, is_keyspace_only: bool) -> Result<Self, Failure> {
        let runtime = runtime()?;
        let connection = runtime.block_on(connector.connect());
        let connection = connection.map_err(with_advice)?;
        let mut client = MaintenanceClient::new(connection.owner());
        let url = connection.url;
        let mut request = tonic::Request::new(SnapshotRequest {});
        if is_keyspace_only {
            request.metadata_mut().insert(KEYSPACE_ONLY, 1.into());
        }
        let response = runtime.block_on(client.snapshot(request));
        let response = response.map_err(|status| {
            Failure::failed(format!("fetching a backup from {url}"), explain(&status))
        })?;
        let omitted = response.metadata().get(OMITTED);
        let omitted = omitted.and_then(|names| Some(names.to_str().ok()?.to_owned()));
        // The URL of another keyspace names that one, and its list starts with the default keyspace.
        let is_unasked = |names: &&str| {
            !is_keyspace_only && !matches!(names.split([',', ' ']).next(), Some("" | "default"))
        };
        if let Some(names) = omitted.as_deref().filter(is_unasked) {
            return Err(Failure::Failed(format!(
                "{url} runs an older version, whose snapshot leaves out {names}; pass --keyspace-only to accept that. {OTHER_BACKUPS}"
            )));
        }
        Ok(Self {
            runtime,
            url,
            omitted,
            parts: response.into_inner(),
            rest: Bytes::new(),
            to,
            failure: Arc::default(),
        })
    }

    /// Waits for the next part, and writes it; none at the end.
    fn next(&mut self) -> Result<Option<Bytes>, Broken> {
        let next = async { tokio::time::timeout(NEXT_PART, self.parts.message()).await };
        let next = self.runtime.block_on(next);
        let next = next
            .map_err(|_| Broken::Endpoint("the server sent no data for ten minutes".to_owned()))?;
        let next = next.map_err(|status| Broken::Endpoint(explain(&status)))?;
        let Some(SnapshotResponse { blob, .. }) = next else {
            return Ok(None);
        };
        self.to.write_all(&blob).map_err(Broken::Output)?;
        Ok(Some(blob))
    }
}

impl Read for Incoming {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.next() {
                Ok(Some(part)) => self.rest = part,
                Ok(None) => return Ok(0),
                Err(broken) => {
                    let mut failure = self.failure.lock().unwrap_or_else(PoisonError::into_inner);
                    *failure = Some(broken);
                    return Err(io::Error::other("the backup stream ended early"));
                }
            }
        }
        let len = buffer.len().min(self.rest.len());
        buffer[..len].copy_from_slice(&self.rest.split_to(len));
        Ok(len)
    }
}

/// Adds the way to back up a Consul datacenter to an error that may come from Consul's port.
fn with_advice(failure: Failure) -> Failure {
    match failure.cause() {
        Some(Cause::OtherService) => failure
            .map(|text| format!("{text}, or save a Consul datacenter with `GET /v1/snapshot`")),
        _ => failure,
    }
}

/// What the first bytes of a file say about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A backup of several keyspaces.
    All,
    Ranged,
    Gzip,
    Zip,
    /// A backup of an etcd keyspace, or a file that its reader refuses.
    Other,
}

fn open_any(file: &Path) -> io::Result<(Kind, BufReader<File>)> {
    let mut file = BufReader::with_capacity(256 << 10, File::open(file)?);
    let start = loop {
        match file.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            start => break start?,
        }
    };
    let kind = match start {
        _ if is_archive_file(start) => Kind::All,
        _ if start.starts_with(b"FLOTRNG") => Kind::Ranged,
        [0x1f, 0x8b, ..] => Kind::Gzip,
        [b'P', b'K', 3, 4, ..] => Kind::Zip,
        _ => Kind::Other,
    };
    Ok((kind, file))
}

/// Refuses the backups of other kinds of keyspaces, and names the command for them.
fn of_etcd_keyspace((kind, file): (Kind, BufReader<File>)) -> io::Result<Box<dyn Read + Send>> {
    let text = match kind {
        Kind::Other => return Ok(Box::new(file)),
        Kind::Ranged => {
            "this is a backup of a ranged keyspace: restore it with `flotilla ranges restore`"
        }
        Kind::All => "a restore cannot read this backup from a pipe: save it to a file",
        Kind::Zip => "this file is a zip archive: unpack it",
        Kind::Gzip => {
            "this file is compressed with gzip: unpack it, or, if it is a backup of a Consul datacenter, restore it with `PUT /v1/snapshot`"
        }
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn open(file: &Path) -> io::Result<Box<dyn Read + Send>> {
    of_etcd_keyspace(open_any(file)?)
}

/// Says what a backup is, after reading all of it.
pub(super) fn status(args: &StatusArgs) -> Result<(), Failure> {
    let unread = |error: io::Error| Failure::of_file(&args.file, &error);
    if args.file.is_dir() {
        return Err(Failure::Failed(format!(
            "{} is a directory, but this command reads a backup file; check a data directory with `flotilla snapshot verify`, and an \
             archive with `flotilla backup verify`",
            args.file.display()
        )));
    }
    if etcd::is_etcd_file(&args.file) {
        return status_of_etcd(args);
    }
    let (kind, file) = open_any(&args.file).map_err(unread)?;
    if kind == Kind::All {
        let (info, keyspaces) = all::inspect(&args.file, file)?;
        let mut value = json_of(&info);
        value["keyspaces"] = keyspaces.clone().into();
        return print(&match args.json {
            true => format!("{value}\n"),
            false => format!(
                "{}the counts are those of the default keyspace; the file holds {}\n",
                table_of(&info),
                keyspaces.join(", ")
            ),
        });
    }
    if kind == Kind::Ranged {
        let (name, keys) = crate::ranges::summarize_backup(file).map_err(unread)?;
        return print(&match args.json {
            true => format!(
                "{}\n",
                json!({"kind": "ranged", "keyspace": name, "keys": keys})
            ),
            false => format!("backup of the ranged keyspace {name:?} with {keys} keys\n"),
        });
    }
    let info = of_etcd_keyspace((kind, file))
        .and_then(BackupReader::open)
        .and_then(|reader| reader.inspect(true))
        .map_err(unread)?;
    print(&match args.json {
        true => format!("{}\n", json_of(&info)),
        false => table_of(&info),
    })
}

/// Prints the summary even if the file then fails the checks of a restore.
fn status_of_etcd(args: &StatusArgs) -> Result<(), Failure> {
    let unread = |error: io::Error| Failure::of_file(&args.file, &error);
    let (import, _lock) = etcd::read(&args.file, &std::env::temp_dir()).map_err(unread)?;
    let report = &import.report;
    let mut value = json_of(&report.info);
    value["format"] = "bbolt".into();
    value["version"] = report.version.clone().into();
    value["users"] = report.users.into();
    value["roles"] = report.roles.into();
    value["auth_enabled"] = report.is_auth_enabled.into();
    print(&match args.json {
        true => format!("{value}\n"),
        false => table_of(&report.info) + &etcd::summary(report),
    })?;
    etcd::accept(report, false).map_err(unread)
}

fn table_of(info: &BackupInfo) -> String {
    let mut out = String::new();
    let row = vec![
        hex(&info.hash[..4]),
        info.revision.to_string(),
        info.keys.to_string(),
        info.versions.to_string(),
        info.leases.to_string(),
        info.file_len.to_string(),
    ];
    let header = ["HASH", "REVISION", "KEYS", "VERSIONS", "LEASES", "BYTES"];
    columns(&mut out, &header, vec![row]);
    out
}

fn json_of(info: &BackupInfo) -> Value {
    let [a, b, c, d, ..] = info.hash;
    json!({
        "kind": "etcd",
        // The names of `etcdutl snapshot status`.
        "hash": u32::from_be_bytes([a, b, c, d]),
        "totalKey": info.keys,
        "totalSize": info.file_len,
        "version": STORAGE_VERSION,
        "sha256": hex(&info.hash),
        "revision": info.revision,
        "compact_revision": info.compact_revision,
        "keys": info.keys,
        "versions": info.versions,
        "leases": info.leases,
        "bytes": info.file_len,
        "index": info.index.0,
        "term": info.term.0,
        "cluster": format!("{:x}", info.source.cluster),
        "member": format!("{:x}", info.source.member),
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Makes a data directory from a backup.
pub(super) fn restore(args: &RestoreArgs, settings: ServerSettings) -> Result<(), Failure> {
    let options = RestoreOptions {
        check_hash: !args.skip_hash_check,
        bump_revision: args.bump_revision,
        mark_compacted: args.mark_compacted,
        ..args.member.options(settings)?
    };
    let vfs: SharedVfs = Arc::new(RealFs::new());
    let database = args.file.join("member/snap/db");
    if database.exists() {
        return Err(Failure::Failed(format!(
            "{} is a data directory of etcd: restore its file {}",
            args.file.display(),
            database.display()
        )));
    }
    if args.file.is_dir() {
        return Err(Failure::Failed(format!(
            "{} is a directory, and a snapshot is a file; to restore an archive of `flotilla backup save`, run `flotilla backup restore`",
            args.file.display()
        )));
    }
    if all::is_file_of_all(&args.file) {
        return all::restore(&args.file, &options);
    }
    let (mut imported, mut _lock) = (String::new(), None);
    let restored = match etcd::is_etcd_file(&args.file) {
        false => restore_backup(&vfs, &|| open(&args.file), &options),
        true => restore_from(&vfs, &options, &mut || {
            let (import, lock) = etcd::read(&args.file, &options.data_dir)?;
            etcd::accept(&import.report, args.skip_hash_check)?;
            (imported, _lock) = (
                format!("imported {}", etcd::summary(&import.report)),
                Some(lock),
            );
            let info = import.report.info.clone();
            Ok((
                info,
                Box::new(move |change, out| import.write_restored(change, out)),
            ))
        }),
    };
    let (identity, info) = restored.map_err(|error| {
        failure_of(error).map(|text| format!("{}: {text}", args.file.display()))
    })?;
    print(&format!(
        "{imported}restored revision {} with {} keys to {}: member {:x} of cluster {:x}\n",
        info.revision + args.bump_revision,
        info.keys,
        options.data_dir.display(),
        identity.member.0,
        identity.cluster
    ))
}
