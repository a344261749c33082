//! `flotilla server --join`: adds this server to a cluster before its node starts.
//!
//! Through a client URL the server requests its own addition, with the permissions of any other client. Through a peer URL it can only find
//! out that it was added before. The node then gets its identity from a peer ([`NodeConfig::join`]), and the leader promotes it once it has
//! caught up.
//!
//! This module stores nothing. After a crash it finds the added member again by its peer URLs, and once the directory belongs to a cluster
//! of several members it contacts nobody.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{Args, Command, FromArgMatches};
use flotilla_cli_common::connect::{Connection, Connector, explain, runtime};
use flotilla_cli_common::endpoints::{CHECK_THE_ADDRESS, START_A_SERVER};
use flotilla_cli_common::failure::Cause;
use flotilla_cli_common::failure::Failure;
use flotilla_cli_common::text::shell_word;
use flotilla_cli_common::user::{User, UserArgs};
use flotilla_etcd::ApiError;
use flotilla_etcd::pb::etcdserverpb::Member;
use flotilla_node::{Identity, InitialCluster, NodeConfig, known_members};
use multiraft::tls::ClientTls;
use multiraft::transport::{ListedMember, PeerAccess, ask_members};
use multiraft::urls::is_loopback;
use raft_log::vfs::{RealFs, SharedVfs};
use tokio::runtime::Runtime;
use tonic::{Code, Status};
use tracing::{info, warn};

use crate::config::ServerConfig;
use crate::member::calls::{self, Change, Role, same_urls, temporary_refusal};

/// How long a join retries. The cluster admits one member about every five seconds.
const DEADLINE: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a server's own limit for a request.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A peer's member list may lag behind a replacement, so a conflict in it counts only after this time.
const PEER_LAG: Duration = Duration::from_secs(3);
const ADD_ELSEWHERE: &str = "run `flotilla member add` as root, and use the --join that it prints";

/// How the node starts.
#[derive(Default)]
pub(crate) struct Admission {
    /// The URL for [`NodeConfig::join`]; none without `--join`, and for a directory that is not new.
    through: Option<String>,
    /// The id of the member, if this process added it.
    added: Option<(u64, Connector)>,
}

impl Admission {
    /// For a server that the member at this peer URL has added.
    pub(crate) fn through(url: String) -> Self {
        Self {
            through: Some(url),
            added: None,
        }
    }

    /// Whether a new directory gets its identity from another member.
    pub(crate) fn joins(&self) -> bool {
        self.through.is_some()
    }

    pub(crate) fn join_url(&self) -> Option<String> {
        self.through.clone()
    }

    /// After a failed start, removes the member that this process added, unless the directory already belongs to it. An unstarted member
    /// can block other joins.
    pub(crate) fn withdraw(&self, data_dir: &Path) {
        let Some((id, connector)) = &self.added else {
            return;
        };
        let identity = Identity::read(&RealFs::default(), data_dir);
        if !identity.is_ok_and(|found| found.is_none_or(|found| found.member.0 != *id)) {
            return;
        }
        let remove = async {
            let connection = connector.connect().await?;
            let removed = calls::request(&connection, &Change::Remove(*id)).await;
            removed.map_err(|status| connection.failed(&status))
        };
        match runtime().and_then(|runtime| runtime.block_on(remove)) {
            Ok(_) => info!("removed this member from the cluster again, because it cannot start"),
            Err(failure) => warn!(
                error = with_advice_for_server(&failure),
                "the cluster still lists this member; start it again, or run `flotilla member remove {id:x}`"
            ),
        }
    }
}

/// Makes the cluster of `--join` expect this server, if its data directory is new. Returns `None` once `should_stop` returns true.
pub(crate) fn admit(
    config: &ServerConfig,
    node: &mut NodeConfig,
    access: &PeerAccess,
    should_stop: &mut dyn FnMut() -> bool,
) -> Result<Option<Admission>, Failure> {
    let alone = InitialCluster::of_one(&node.name, &node.peer_urls);
    let vfs: SharedVfs = Arc::new(RealFs::default());
    // The node reports unreadable files.
    let members = known_members(&vfs, &node.data_dir).ok();
    if config.join.is_empty() {
        if config.store && members == Some(1) {
            return Err(Failure::Usage(
                "--store needs --join: a store cannot start a cluster".to_owned(),
            ));
        }
        return Ok(Some(Admission::default()));
    }
    match Identity::read(vfs.as_ref(), &node.data_dir) {
        Ok(None) => {}
        Ok(Some(_)) if members == Some(1) => {
            check_no_other_cluster(config, node, access)?;
            warn!(
                "ignoring --join: the data directory holds a cluster of one member, and no other server answers; remove --join"
            );
            return Ok(Some(Admission::default()));
        }
        _ => {
            info!(
                "the data directory is not new, so this member does not contact the URLs of --join"
            );
            return Ok(Some(Admission::default()));
        }
    }
    if node.initial != alone {
        warn!("ignoring --initial-cluster, because --join is set");
        node.initial = alone;
    }
    let joiner = Joiner {
        role: if config.store {
            Role::Store
        } else {
            Role::Voter
        },
        node,
        access,
        connector: connector(config, user(config)?)?,
        runtime: runtime()?,
        started: Instant::now(),
    };
    if joiner.connector.urls.is_empty() {
        return Err(Failure::Usage(
            "--join names only this server; name a running member, or omit --join to start a new cluster".to_owned(),
        ));
    }
    let mut reported = std::collections::BTreeSet::new();
    while !should_stop() {
        let reason = match joiner.attempt() {
            Ok(admission) => return Ok(Some(admission)),
            Err(Obstacle::Permanent(text)) => {
                return Err(Failure::Usage(format!("--join: {text}")));
            }
            Err(Obstacle::Temporary(reason)) => reason,
        };
        if joiner.started.elapsed() >= DEADLINE {
            let doing = format!("--join: giving up after {} s", DEADLINE.as_secs());
            return Err(Failure::failed(doing, reason));
        }
        // How a connection to a TLS port fails depends on timing; the advice does not.
        let advice = reason.rsplit("; ").next().unwrap_or_default();
        if reported.insert(advice.to_owned()) {
            warn!(reason, "cannot join the cluster yet; retrying");
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(None)
}

/// A member that is alone may have shrunk or been restored. But if a server answers at `--join`, that is another cluster, and clients would
/// take this member for a part of it.
fn check_no_other_cluster(
    config: &ServerConfig,
    node: &NodeConfig,
    access: &PeerAccess,
) -> Result<(), Failure> {
    let connector = connector(config, None)?;
    let is_peer =
        |url: &String| ask_members(url, node.peer_tls.as_ref(), access, CONNECT_TIMEOUT).is_ok();
    let url = match runtime()?.block_on(connector.connect()) {
        Ok(connection) => Some(connection.url),
        Err(_) => connector.urls.into_iter().find(is_peer),
    };
    url.map_or(Ok(()), |url| {
        Err(Failure::Usage(format!(
            "{} holds a standalone database, which cannot be merged with the cluster at {url}; remove --join to serve this data, or keep the \
             directory and join with another --data-dir",
            node.data_dir.display()
        )))
    })
}

/// The user who adds this server. A server never prompts: in the background, that would stop it.
fn user(config: &ServerConfig) -> Result<Option<User>, Failure> {
    // Without arguments, the user flags come from their environment variables.
    let user = UserArgs::augment_args(Command::new("server"))
        .try_get_matches_from(["server"])
        .and_then(|matches| UserArgs::from_arg_matches(&matches))
        .map_err(|_| {
            Failure::Usage(
                "--join: FLOTILLA_PASSWORD needs FLOTILLA_USER, and both must be UTF-8".to_owned(),
            )
        })?;
    if user.lacks_password() {
        return Err(Failure::Usage(
            "--join: FLOTILLA_USER has no password; set it to NAME:PASSWORD, or set FLOTILLA_PASSWORD".to_owned(),
        ));
    }
    let user = user.user()?;
    if user.is_some()
        && config
            .join_tls
            .as_ref()
            .is_some_and(|tls| tls.skip_verification)
    {
        return Err(Failure::Usage(format!(
            "--join: with --auto-tls the server cannot be verified, so it must not get the password of FLOTILLA_USER; unset the variable, {ADD_ELSEWHERE}"
        )));
    }
    Ok(user)
}

/// Leaves out this server's own URLs, so that all members can have the same list.
fn connector(config: &ServerConfig, user: Option<User>) -> Result<Connector, Failure> {
    let mut urls = config.join.clone();
    urls.retain(|url| {
        !config.advertise_client_urls.contains(url) && !config.peer_urls.contains(url)
    });
    let tls = config.join_tls.clone().map(ClientTls::open).transpose();
    Ok(Connector {
        urls,
        tls: tls.map_err(|error| Failure::failed("--join: setting up TLS", error))?,
        user,
        timeout: CONNECT_TIMEOUT,
        call_timeout: Some(CALL_TIMEOUT),
    })
}

/// Replaces the advice for client commands. A server that is started as they advise would create another cluster.
fn with_advice_for_server(failure: &Failure) -> String {
    let advice = "start that member, or correct --join";
    let text = failure.text().replace(START_A_SERVER, advice);
    text.replace(CHECK_THE_ADDRESS, advice)
        .replace("--cacert", "--trusted-ca-file")
}

/// Why an attempt failed.
enum Obstacle {
    Temporary(String),
    /// The operator must change something.
    Permanent(String),
}

impl From<Status> for Obstacle {
    fn from(status: Status) -> Self {
        let error = status.message();
        match ApiError::of(&status) {
            ApiError::BadMemberUrls => return Self::Permanent(error.to_owned()),
            ApiError::Other(Code::PermissionDenied, _) => {
                return Self::Permanent(format!("{error}; --join logs in with FLOTILLA_USER"));
            }
            ApiError::PermissionDenied | ApiError::UserEmpty => {
                return Self::Permanent(format!(
                    "{error}: the cluster has authentication enabled; set FLOTILLA_USER=root:PASSWORD, or {ADD_ELSEWHERE}"
                ));
            }
            _ => {}
        }
        let refusal = temporary_refusal(&status);
        Self::Temporary(refusal.map_or_else(|| explain(&status), str::to_owned))
    }
}

struct Joiner<'a> {
    role: Role,
    node: &'a NodeConfig,
    access: &'a PeerAccess,
    connector: Connector,
    runtime: Runtime,
    started: Instant,
}

impl Joiner<'_> {
    fn attempt(&self) -> Result<Admission, Obstacle> {
        let failure = match self.runtime.block_on(self.connector.connect()) {
            Ok(connection) => return self.through_client_url(&connection),
            Err(failure) => failure,
        };
        let mut error = with_advice_for_server(&failure);
        if failure.cause() == Some(Cause::WrongLogin) {
            return Err(Obstacle::Permanent(format!("{error}; check FLOTILLA_USER")));
        }
        for url in &self.connector.urls {
            match self.members_at(url) {
                Ok(members) => return self.through_peer_url(url, &members),
                Err(cause) if url.starts_with("https://") => {
                    error.push_str(&format!("; as a peer URL, {url}: {cause}"));
                }
                Err(_) => {}
            }
        }
        Err(Obstacle::Temporary(error))
    }

    fn members_at(&self, peer_url: &str) -> Result<Vec<ListedMember>, String> {
        let view = ask_members(
            peer_url,
            self.node.peer_tls.as_ref(),
            self.access,
            CONNECT_TIMEOUT,
        )?;
        match view.members.is_empty() {
            true => Err("it is still catching up".to_owned()),
            false => Ok(view.members),
        }
    }

    fn through_client_url(&self, connection: &Connection) -> Result<Admission, Obstacle> {
        let mine = &self.node.peer_urls;
        let members = self.runtime.block_on(calls::current(connection))?;
        for one in &members {
            let has_run = !one.client_ur_ls.is_empty();
            self.check_conflict(one.id, &one.name, &one.peer_ur_ls, has_run)
                .map_err(Obstacle::Permanent)?;
        }
        let is_me = |one: &&Member| same_urls(&one.peer_ur_ls, mine);
        let is_added = members.iter().any(|one| is_me(&one));
        let mut theirs = members.iter().flat_map(|one| &one.peer_ur_ls);
        if mine.iter().all(|url| is_loopback(url)) && !theirs.any(|url| is_loopback(url)) {
            return Err(Obstacle::Permanent(format!(
                "other machines cannot reach the peer URL {}; set --address to the IP address of this machine",
                mine.join(",")
            )));
        }
        let through = Some(self.find_peer(&members)?);
        let mut added = None;
        if !is_added {
            let change = Change::Add {
                peer_urls: mine.clone(),
                role: self.role,
            };
            let after = self.runtime.block_on(calls::request(connection, &change))?;
            let me = after.iter().find(is_me);
            added = me.map(|me| (me.id, self.connector.clone()));
            info!(url = connection.url, "added this member to the cluster");
        }
        Ok(Admission { through, added })
    }

    /// A peer URL at which a member lists the same members. Adding a member that cannot reach any peer would only block other joins.
    fn find_peer(&self, members: &[Member]) -> Result<String, Obstacle> {
        let started = members.iter().filter(|one| !one.name.is_empty());
        let urls = started.flat_map(|one| &one.peer_ur_ls);
        let mut errors = Vec::new();
        for url in urls.filter(|url| !self.node.peer_urls.contains(url)) {
            let listed = match self.members_at(url) {
                Ok(listed) => listed,
                Err(error) => {
                    errors.push(format!("{url}: {error}"));
                    continue;
                }
            };
            let is_listed = |one: &Member| listed.iter().any(|other| other.id.0 == one.id);
            if listed.len() == members.len() && members.iter().all(is_listed) {
                self.check_conflicts(&listed).map_err(Obstacle::Permanent)?;
                return Ok(url.clone());
            }
            errors.push(format!("{url}: it lists other members"));
        }
        Err(Obstacle::Temporary(format!(
            "no member is available at its peer URL ({}); check the peer certificates, or correct the URL with `flotilla member update`",
            errors.join("; ")
        )))
    }

    fn through_peer_url(&self, url: &str, members: &[ListedMember]) -> Result<Admission, Obstacle> {
        self.check_conflicts(members)
            .map_err(|text| match self.started.elapsed() < PEER_LAG {
                true => Obstacle::Temporary(text),
                false => Obstacle::Permanent(text),
            })?;
        let mine = &self.node.peer_urls;
        if !members.iter().any(|one| same_urls(&one.peer_urls, mine)) {
            return Err(Obstacle::Temporary(format!(
                "{url} is a peer URL, which cannot add members; give --join a client URL, or run `flotilla member add {} --peer-urls {}`",
                shell_word(&self.node.name),
                shell_word(&mine.join(","))
            )));
        }
        Ok(Admission {
            through: Some(url.to_owned()),
            added: None,
        })
    }

    fn check_conflicts(&self, members: &[ListedMember]) -> Result<(), String> {
        members.iter().try_for_each(|one| {
            self.check_conflict(one.id.0, &one.name, &one.peer_urls, one.store.is_some())
        })
    }

    /// Fails if a member has this server's name or one of its peer URLs, unless it was added for this server and has never run.
    fn check_conflict(
        &self,
        id: u64,
        name: &str,
        peer_urls: &[String],
        has_run: bool,
    ) -> Result<(), String> {
        let mine = &self.node.peer_urls;
        let has_my_urls = same_urls(peer_urls, mine);
        let has_my_name = name == self.node.name;
        if has_my_urls && !has_run {
            return Ok(());
        }
        let replace = format!("run `flotilla member replace {id:x}");
        if has_my_urls && (has_my_name || name.is_empty()) {
            return Err(format!(
                "member {name:?} has run before, but {} has none of its data; correct --data-dir, or if the data is lost, {replace}` and start \
                 this server again",
                self.node.data_dir.display()
            ));
        }
        let taken = match peer_urls.iter().find(|url| mine.contains(url)) {
            Some(url) => format!("the peer URL {url}; set --address or --ports"),
            None if has_my_name => "this name; choose another with --name".to_owned(),
            None => return Ok(()),
        };
        Err(format!(
            "member {name:?} already has {taken}, or if this server succeeds that member, {replace} --peer-urls {}`",
            mine.join(",")
        ))
    }
}
