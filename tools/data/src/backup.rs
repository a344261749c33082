//! `flotilla backup`: flags in, text out. The package `flotilla-backup` does the work.

mod background;
mod remote;
mod report;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "s3")]
mod s3_settings;
mod times;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use flotilla_backup::{Archive, BUMP, Directory, Keep, News, Plan, When, WriteOptions};
use flotilla_cli_common::connect::ConnectArgs;

use self::background::Background;
use self::remote::Remote;
use self::report::Reporter;
use self::times::At;
use crate::archive_errors::failure;
use crate::failure::{Failure, print, warn};
use crate::new_member::{NewMemberArgs, ServerSettings};
use crate::snapshot::all::{is_file_of_all, open_file};

/// The flags that only the restore of a new member takes.
const OF_NEW_MEMBER: [&str; 10] = [
    "config_file",
    "address",
    "ports",
    "data_dir",
    "name",
    "initial_cluster",
    "initial_cluster_token",
    "initial_advertise_peer_urls",
    "keep_revisions",
    "bump_revision",
];

/// The date raises revisions no further, which it reaches in 2112. Clients in JavaScript misread revisions above 2^53.
const TIMED_REVISION_MAX: i64 = 1 << 52;

/// Flags of `flotilla backup`.
#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand, Debug)]
enum What {
    /// Save all keyspaces as of one moment
    ///
    /// If the archive has recent bases, and the cluster still has the changes since then, only those are saved.
    Save(SaveArgs),
    /// Save a moment every 10 seconds, until interrupted
    Follow(FollowArgs),
    /// Show the times that can be restored, and the keyspaces of the newest moment
    List(ArchiveArgs),
    /// Read and replay the whole archive; exits with 3 if it is damaged
    Verify(ArchiveArgs),
    /// Remove old moments; needs neither the cluster nor free space
    Prune(PruneArgs),
    /// Restore a moment as a member of a new cluster, or one keyspace into a running cluster
    Restore(Box<RestoreArgs>),
}

#[derive(Args, Debug)]
struct ArchiveArgs {
    /// A directory, or s3://BUCKET/PREFIX with the credentials in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    archive: PathBuf,
    /// Print the result as one line of JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args, Debug)]
struct SaveArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Remove the moments that are older than this, such as 14d [default: keep all]
    #[arg(long, value_name = "AGE", value_parser = times::duration)]
    keep: Option<Duration>,
    /// Save a keyspace in full again once its base is this old
    #[arg(long, value_name = "AGE", default_value = "1d", value_parser = times::interval)]
    base_every: Duration,
    /// Start by saving all keyspaces in full, so that the new moments need no older object
    #[arg(long)]
    new_base: bool,
    #[command(flatten)]
    server: ConnectArgs,
}

#[derive(Args, Debug)]
struct FollowArgs {
    #[command(flatten)]
    save: SaveArgs,
    /// The time between two moments
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = times::interval)]
    every: Duration,
}

#[derive(Args, Debug)]
struct PruneArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Remove the moments that are older than this, such as 14d. An irregular pause between backups does not count, because a wrong clock
    /// looks the same
    #[arg(long, value_name = "AGE", value_parser = times::duration, required_unless_present = "before")]
    keep: Option<Duration>,
    /// Remove the moments before the one with this number, whatever their dates, unless it needs them
    #[arg(long, value_name = "MOMENT", conflicts_with = "keep")]
    before: Option<u64>,
}

#[derive(Args, Debug)]
struct RestoreArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Restore the newest moment at or before this time, such as 2027-01-09T14:20:00Z or -20m [default: the newest moment]. With
    /// --keyspace it may also be a revision, or the timestamp of a transaction
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = times::at)]
    at: Option<At>,
    /// Restore the moment with this number
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    moment: Option<u64>,
    /// Also accept a moment whose keyspaces are not as of one instant, or which lacks some
    #[arg(long)]
    accept_partial: bool,
    /// Restore only this keyspace, or the database sql:NAME, into the running cluster at --endpoints
    #[arg(long, short, conflicts_with_all = OF_NEW_MEMBER)]
    keyspace: Option<String>,
    /// The new name of that keyspace [default: its old name, which must be free]
    #[arg(long = "as", value_name = "NAME", requires = "keyspace")]
    new_name: Option<String>,
    /// Fill the ranged keyspaces and SQL databases of a restored cluster, once its members run
    #[arg(long, conflicts_with_all = OF_NEW_MEMBER, conflicts_with_all = ["at", "moment", "accept_partial", "keyspace"])]
    finish: bool,
    /// Keep revisions and their history. By default they are raised and marked as compacted, so that old clients resynchronize
    #[arg(long)]
    keep_revisions: bool,
    /// Raise the revisions by this much [default: by 10^12, and for a single node at least to the microseconds since 1970]
    #[arg(long, value_name = "AMOUNT", conflicts_with = "keep_revisions", value_parser = clap::value_parser!(i64).range(1..=1 << 51))]
    bump_revision: Option<i64>,
    #[command(flatten)]
    member: NewMemberArgs,
    #[command(flatten)]
    server: ConnectArgs,
}

/// Whether a path is a mistyped URL, such as `s3:/bucket`.
fn resembles_url(path: &str) -> bool {
    let is_scheme = |(scheme, _): (&str, &str)| {
        scheme.starts_with(char::is_alphabetic) && scheme.chars().all(char::is_alphanumeric)
    };
    let path = path.trim_start().to_ascii_lowercase();
    path.starts_with("s3:")
        || path.starts_with("s3//")
        || path.split_once(":/").is_some_and(is_scheme)
}

impl ArchiveArgs {
    fn open(&self, background: &Background) -> Result<Archive, Failure> {
        let text = self.archive.to_string_lossy();
        match text.split_once("://") {
            None if resembles_url(&text) => Err(Failure::Usage(format!(
                "{text:?}: expected s3://BUCKET/PREFIX; for a directory of this name, start with ./"
            ))),
            None if is_file_of_all(&self.archive) => Ok(Archive::new(open_file(&self.archive)?)),
            None if self.archive.is_file() => Err(Failure::Failed(format!(
                "{text} is a file, and an archive is a directory; to restore a file of one keyspace, run `flotilla snapshot restore`, or \
                 `flotilla ranges restore` for a ranged keyspace"
            ))),
            None => Ok(Archive::new(Arc::new(Directory::new(&self.archive)))),
            #[cfg(feature = "s3")]
            Some(("s3", rest)) => Ok(Archive::new(Arc::new(s3::Bucket::open(rest, background)?))),
            Some((scheme, _)) => {
                let _ = background;
                Err(Failure::Usage(match scheme {
                    "s3" => {
                        "this build has no S3; build it with the feature s3, or use a directory"
                            .to_owned()
                    }
                    _ => format!(
                        "{text:?}: an archive is a directory or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL selects another S3 server"
                    ),
                }))
            }
        }
    }
}

/// Runs the subcommand.
pub fn run(args: &BackupArgs, settings: ServerSettings) -> Result<(), Failure> {
    let (background, reporter) = (Background::start()?, Reporter::default());
    match &args.what {
        What::Save(args) => write(args, None, &background, &reporter),
        What::Follow(args) => write(&args.save, Some(args.every), &background, &reporter),
        What::List(args) => list(args, &background),
        What::Verify(args) => verify(args, &background, &reporter),
        What::Prune(args) => prune(args, &background, &reporter),
        What::Restore(args) => restore(args, settings, &background, &reporter),
    }
}

/// `every` is present for `follow`.
fn write(
    args: &SaveArgs,
    every: Option<Duration>,
    background: &Background,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let (archive, json) = (args.archive.open(background)?, args.archive.json);
    let cluster = Remote::new(&args.server, background)?;
    let options = WriteOptions {
        follows: every.is_some(),
        every: every.unwrap_or(WriteOptions::default().every),
        base_every: args.base_every,
        keep: args.keep,
        new_base: args.new_base,
        ..WriteOptions::default()
    };
    let is_stopped = every.map(|_| background.catch_signals()).transpose()?;
    let observer = |news: News<'_>| match news {
        News::Stored(moment) if every.is_some() => reporter.followed(moment, json),
        news => reporter.show(news),
    };
    let is_stopped = || is_stopped.as_ref().is_some_and(|is_stopped| is_stopped());
    let cluster = cluster.connect(&|| every.is_none() || is_stopped())?;
    let newest = flotilla_backup::write(&archive, &cluster, options, &is_stopped, &observer);
    match newest.map_err(failure)? {
        Some(moment) if every.is_none() => print(&report::saved(&moment, json)),
        Some(moment) if moment.defect.is_empty() => Ok(()),
        Some(moment) => Err(Failure::Failed(format!(
            "stopped at a partial moment: {}",
            moment.defect
        ))),
        None => Err(Failure::Failed(
            "stopped before the first moment".to_owned(),
        )),
    }
}

fn list(args: &ArchiveArgs, background: &Background) -> Result<(), Failure> {
    let archive = args.open(background)?;
    let found = flotilla_backup::list(&archive).map_err(failure)?;
    print(&report::list(&found, args.json))?;
    damaged(&found.damage)
}

fn verify(args: &ArchiveArgs, background: &Background, reporter: &Reporter) -> Result<(), Failure> {
    let archive = args.open(background)?;
    let found = flotilla_backup::verify_and_list(&archive, &std::env::temp_dir(), &|news| {
        reporter.show(news)
    });
    let (found, restorable) = found.map_err(failure)?;
    print(&report::verified(&found, &restorable, args.json))?;
    damaged(&found.damage)
}

fn prune(args: &PruneArgs, background: &Background, reporter: &Reporter) -> Result<(), Failure> {
    let archive = args.archive.open(background)?;
    let keep = args.keep.map(Keep::Age).or(args.before.map(Keep::From));
    let removed = flotilla_backup::prune(
        &archive,
        keep.expect("clap requires one of the two"),
        &|news| reporter.show(news),
    );
    print(&report::pruned(removed.map_err(failure)?, args))
}

fn damaged(damage: &[String]) -> Result<(), Failure> {
    match damage.first() {
        None => Ok(()),
        Some(first) => Err(Failure::Damaged(format!(
            "{first}; moments that do not need it can still be restored, and `flotilla backup save --new-base` writes one"
        ))),
    }
}

fn restore(
    args: &RestoreArgs,
    settings: ServerSettings,
    background: &Background,
    reporter: &Reporter,
) -> Result<(), Failure> {
    let (archive, observer) = (args.archive.open(background)?, |news: News<'_>| {
        reporter.show(news)
    });
    let connect = || Remote::new(&args.server, background)?.connect(&|| true);
    let mut has_others = false;
    let (plan, restored) = if args.finish {
        flotilla_backup::finish(&archive, &connect()?, &observer).map_err(failure)?
    } else if let Some(keyspace) = &args.keyspace {
        let plan = match args.at {
            Some(At::Point(point)) => Plan::of_point(&archive, keyspace, point),
            _ => Plan::of_keyspace(&archive, select(args, &archive, reporter)?, keyspace),
        };
        let (plan, name) = (plan.map_err(failure)?, args.new_name.as_deref());
        let restored = flotilla_backup::restore_keyspace(
            &plan,
            &connect()?,
            name,
            &std::env::temp_dir(),
            &observer,
        );
        (plan, restored.map_err(failure)?)
    } else {
        if args.server.has_endpoints() {
            let text = "this restore creates a data directory, and uses no --endpoints; add --keyspace or --finish to restore into a cluster";
            return Err(Failure::Usage(text.to_owned()));
        }
        let mut options = args.member.options(settings)?;
        has_others = options.initial.len() > 1;
        if !args.keep_revisions {
            (options.bump_revision, options.mark_compacted) =
                (args.bump_revision.unwrap_or(BUMP), true);
        }
        // So each restore from an archive starts above all earlier ones. Several members could not agree on the time.
        let is_timed = !(args.keep_revisions || args.bump_revision.is_some() || has_others);
        let floor = if is_timed {
            jiff::Timestamp::now()
                .as_microsecond()
                .min(TIMED_REVISION_MAX)
        } else {
            0
        };
        let plan = Plan::of_all(&archive, select(args, &archive, reporter)?).map_err(failure)?;
        let restored = flotilla_backup::restore_directory(&plan, (&options, floor), &observer)
            .map_err(failure)?;
        if !plan.omitted().is_empty() {
            warn(&format!(
                "not restored, because the moment has no base of them: {}",
                plan.omitted().join(", ")
            ));
        }
        (plan, restored)
    };
    if !plan.moment.defect.is_empty() && !matches!(args.at, Some(At::Point(_))) {
        warn(&format!("the moment is partial: {}", plan.moment.defect));
    }
    print(&report::restored(args, &plan.moment, &restored, has_others))
}

fn select(
    args: &RestoreArgs,
    archive: &Archive,
    reporter: &Reporter,
) -> Result<flotilla_backup::Stored, Failure> {
    let when = match (args.moment, args.at) {
        (Some(number), _) => When::Moment(number),
        (None, None) => When::Latest,
        (None, Some(At::Time(time_ms))) => When::Time(time_ms),
        (None, Some(At::Point(_))) => {
            let text = "--at takes a revision or a timestamp only with --keyspace; use a time such as -20m, or --moment";
            return Err(Failure::Usage(text.to_owned()));
        }
    };
    archive
        .select(when, args.accept_partial, &|news| reporter.show(news))
        .map_err(failure)
}
