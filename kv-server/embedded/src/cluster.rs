//! Several members with the same data, each in a program or a server of its own.

use std::fmt;
use std::io;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use flotilla_keyspace::Error as Refusal;
use flotilla_local::membership::roster::Roster;
use flotilla_node::forming::former;
use flotilla_node::testing::{Bug, is_on};
use flotilla_node::{
    Config, InitialCluster, InitialState, Node, NodeConfig, refusal as refusal_of,
};
use flotilla_proto::command::{UpdateMember, command::Op as CommandOp};
use flotilla_proto::etcdserverpb as pb;
use flotilla_proto::peer::{AddMember, MemberAnswer, MemberCall, MemberError, member_call::Op};
use multiraft::tls::{
    ClientTls, ClientTlsOptions, KeyPairFiles, Listener, NameRules, Protocol, ServerTls,
    ServerTlsOptions,
};
use multiraft::transport::PeerAccess;
use multiraft::urls::is_url;
use prost::Message;

use crate::options::Options;
use crate::shared::{Backend, Failing, Syncs};
use crate::start::{observers, while_in_use};
use crate::{Db, Error, ErrorKind, Result};

/// How long a change waits for members that it needs: one that was just added has to be linked for some seconds before the next change.
const PAUSE: Duration = Duration::from_millis(200);
const TRIES: usize = 100;
/// How long opening waits until the others know the name of this member.
const PUBLISH_WAIT: Duration = Duration::from_secs(5);
/// Questions without an answer until a change is given up.
const UNANSWERED_MAX: usize = 3;

/// The certificate that a member shows to the others, and the authority that signs theirs: files in PEM. For URLs with `https`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// The certificate, for servers and clients.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authority.
    pub authority: PathBuf,
}

impl Certificates {
    fn identity(&self) -> KeyPairFiles {
        KeyPairFiles {
            cert: self.certificate.clone(),
            key: self.key.clone(),
        }
    }

    fn of_listener(&self) -> Result<ServerTls> {
        let opened = ServerTls::open(ServerTlsOptions {
            identity: self.identity(),
            client_ca: Some(self.authority.clone()),
            revoked: None,
            names: NameRules::default(),
            check_address: false,
            protocol: Protocol::default(),
        });
        opened.map_err(invalid)
    }

    fn of_calls(&self) -> Result<ClientTls> {
        let opened = ClientTls::open(ClientTlsOptions {
            ca: Some(self.authority.clone()),
            identity: Some(self.identity()),
            ..ClientTlsOptions::default()
        });
        opened.map_err(invalid)
    }
}

fn invalid(text: impl Into<String>) -> Error {
    Error::new(ErrorKind::Invalid, text)
}

/// How a directory belongs to a cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerOptions {
    listen: Option<String>,
    join: Option<String>,
    certificates: Option<Certificates>,
}

impl Options {
    /// Links the directory to the other members of its cluster, which reach it at this URL, such as `http://10.0.0.1:2380`: at an address of
    /// this machine. A member of several needs it at each opening, and then opens also while there is nobody to lead.
    pub fn listen(mut self, peer_url: impl Into<String>) -> Self {
        self.peers.listen = Some(peer_url.into());
        self
    }

    /// Makes a directory that is new a member of a cluster: of the one that the member with this URL belongs to. Tell that cluster first,
    /// by [`Cluster::add`], of the URL that is given to [`Options::listen`]. A directory that has joined needs this no more, and does not
    /// look at it.
    pub fn join(mut self, peer_url: impl Into<String>) -> Self {
        self.peers.join = Some(peer_url.into());
        self
    }

    /// Protects the links to other members, whose URLs begin with `https` then.
    pub fn certificates(mut self, certificates: Certificates) -> Self {
        self.peers.certificates = Some(certificates);
        self
    }
}

/// A socket at a peer URL.
fn bind(url: &str, certificates: Option<&Certificates>) -> Result<(Listener, String)> {
    let unusable = |why: &dyn fmt::Display| {
        invalid(format!(
            "cannot use {url:?} as a peer URL: {why}; use a URL such as http://10.0.0.1:2380"
        ))
    };
    let failed = |error: &io::Error| {
        let text = format!("cannot listen for peers at {url}: {error}");
        Error::new(ErrorKind::Failed, text)
    };
    let (scheme, place) = url.split_once("://").unwrap_or(("", url));
    let tls = match (scheme, certificates) {
        ("http", _) => None,
        ("https", Some(certificates)) => Some(certificates.of_listener()?),
        ("https", None) => {
            return Err(unusable(
                &"https needs `Options::certificates`, and the URL in `Options::listen`",
            ));
        }
        _ => return Err(unusable(&"the scheme must be http or https")),
    };
    if !is_url(url) {
        return Err(unusable(&"it must have a host and a port"));
    }
    let socket = TcpListener::bind(place).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => {
            let text = format!("another process is listening at {url}; stop it first");
            Error::new(ErrorKind::InUse, text)
        }
        io::ErrorKind::AddrNotAvailable | io::ErrorKind::PermissionDenied => unusable(&error),
        // A name or a port that is none: the system was not asked for a socket.
        _ if error.raw_os_error().is_none() => unusable(&error),
        _ => failed(&error),
    })?;
    let local = socket.local_addr().map_err(|error| failed(&error))?;
    if local.ip().is_unspecified() {
        return Err(unusable(
            &"other members cannot connect to a wildcard address",
        ));
    }
    let port = local.port();
    let url = match url.strip_suffix(":0") {
        Some(host) => format!("{host}:{port}"),
        None => url.to_owned(),
    };
    Ok((Listener { socket, tls }, url))
}

/// A directory that is about to be opened, and its place in a cluster.
#[derive(Default)]
pub(crate) struct Bound {
    /// The socket for other members, until they are linked.
    listener: Option<Listener>,
    /// Its URL.
    url: Option<String>,
    /// A member of the cluster that a new directory joins.
    join: Option<String>,
    calls: Option<ClientTls>,
}

impl PeerOptions {
    pub(crate) fn has_peers(&self) -> bool {
        self.listen.is_some() || self.join.is_some()
    }

    /// Binds the socket for other members, if there is to be one.
    pub(crate) fn bind(&self) -> Result<Bound> {
        let certificates = self.certificates.as_ref();
        let Some(url) = &self.listen else {
            return match self.join {
                Some(_) => Err(invalid(
                    "a member that joins a cluster must be reachable by its peers: see `Options::listen`",
                )),
                None => Ok(Bound::default()),
            };
        };
        let (listener, url) = bind(url, certificates)?;
        Ok(Bound {
            listener: Some(listener),
            url: Some(url),
            join: self.join.clone(),
            calls: certificates.map(Certificates::of_calls).transpose()?,
        })
    }
}

/// Opens the directory of a member that listens for peers. `finish` makes its handle.
pub(crate) fn open_member(
    (config, is_new): (Config, bool),
    options: &Options,
    (failing, syncs): (&Failing, &Arc<Syncs>),
    finish: impl FnOnce(Backend) -> Db,
) -> Result<Db> {
    let mut peers = while_in_use(options.wait_for_lock, || options.peers.bind())?;
    let (name, mut config) = (config.name.clone(), NodeConfig::from(config));
    peers.settle(&mut config);
    if !is_new {
        config.name = name;
    }
    let mut node = while_in_use(options.wait_for_lock, || {
        if is_new {
            peers.check_no_former_peers(&config)?;
        }
        let failing = failing.clone();
        Ok(Node::start(
            &config,
            Box::new(move |cause| failing.report(cause)),
            observers(syncs),
        )?)
    })?;
    peers.link(&mut node, failing)?;
    // A member of several waits for others as long as it takes, and says so to those that ask.
    node.wait_until_serving()?;
    let db = finish(Backend::Node(Box::new(node)));
    peers.publish(&db)?;
    db.expire_overdue_keys();
    Ok(db)
}

impl Bound {
    /// Says how the directory is started.
    pub(crate) fn settle(&self, config: &mut NodeConfig) {
        let Some(url) = &self.url else {
            return;
        };
        config.alone = false;
        config.peer_tls.clone_from(&self.calls);
        config.peer_urls = vec![url.clone()];
        let Some(member) = &self.join else {
            config.initial = InitialCluster::of_one(&config.name, &config.peer_urls);
            return;
        };
        // Its URL tells it from the others in logs.
        config.name.clone_from(url);
        config.initial = InitialCluster::of_one(url, &config.peer_urls);
        config.initial_state = InitialState::Existing;
        config.join = Some(member.clone());
    }

    /// Refuses to found a cluster in a new directory if a former peer expects a member at this URL.
    pub(crate) fn check_no_former_peers(&self, config: &NodeConfig) -> Result<()> {
        let Some(Listener { socket, tls }) = &self.listener else {
            return Ok(());
        };
        if !former::may_exist(config, std::slice::from_ref(socket)) {
            return Ok(());
        }
        let socket = socket.try_clone().map_err(|error| {
            let text = format!("cannot copy the socket for peers: {error}");
            Error::new(ErrorKind::Failed, text)
        })?;
        let (tls, access) = (tls.clone(), PeerAccess::default());
        let listeners = vec![Listener { socket, tls }];
        Ok(former::listen(config, &access, listeners, &mut || false)?)
    }

    /// Links the others, if there can be some.
    pub(crate) fn link(&mut self, node: &mut Node, failing: &Failing) -> Result<bool> {
        let Some(listener) = self.listener.take() else {
            return Ok(false);
        };
        let (failing, handle) = (failing.clone(), node.handle.clone());
        // A member that cannot follow the others must not decide either.
        let on_failure = move |cause: multiraft::Fatal| {
            failing.report(&cause.to_string());
            handle.stop();
        };
        node.connect(vec![listener], on_failure)?;
        Ok(true)
    }

    /// Tells the others who this is. A member that joins is open once it counts, so that another one can go.
    pub(crate) fn publish(&self, db: &Db) -> Result<()> {
        let Some(url) = &self.url else {
            return Ok(());
        };
        if let Err(error) = db.cluster().publish(url) {
            tracing::warn!(%error, url, "cannot publish this member's URL to the cluster; the next start retries");
        }
        if self.join.is_some() {
            db.cluster().wait_until_counted();
        }
        Ok(())
    }
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Its name; empty until it has been there once.
    pub name: String,
    /// Where the others reach it.
    pub peer_urls: Vec<String>,
    /// It gets all data, and does not count where a majority is needed.
    pub is_learner: bool,
}

impl From<pb::Member> for Member {
    fn from(member: pb::Member) -> Self {
        Self {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_ur_ls,
            is_learner: member.is_learner,
        }
    }
}

/// The members that have the data of a directory: see [`Db::cluster`].
#[derive(Clone, Debug)]
pub struct Cluster {
    /// With the keyspace that knows the members.
    db: Db,
}

impl Db {
    /// The cluster of this directory: one member, until others are added. All keyspaces of the directory are on all of them.
    ///
    /// From the second member on a write needs a majority, so that [`ErrorKind::NoLeader`] and [`ErrorKind::OutcomeUnknown`] become
    /// possible, and the data survives the loss of a minority.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let here = dir.path();
    /// use flotilla::Db;
    /// let first = Db::open(here.join("first"))?;
    /// first.put("a", "1")?;
    /// let at = first.cluster().listen("http://127.0.0.1:0")?;
    /// # let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    /// # let second_url = format!("http://{}", free.local_addr().unwrap());
    /// # drop(free);
    ///
    /// // In another program, on another machine:
    /// first.cluster().add(&second_url)?;
    /// let second = Db::options().listen(second_url).join(at).open(here.join("second"))?;
    /// assert_eq!(second.get("a")?.as_deref(), Some(&b"1"[..]));
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        Cluster { db: self.first() }
    }
}

impl Cluster {
    /// Lets other members reach this one at an URL; port 0 stands for one that is free. Gives the URL. Once there are others, give it to
    /// [`Options::listen`] at each opening.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an URL that cannot be listened on, and when members are listened to already.
    pub fn listen(&self, peer_url: &str) -> Result<String> {
        self.db.shared().check_writable()?;
        if self.db.shared().is_in_memory {
            return Err(invalid(
                "a database in memory cannot be a member of a cluster, because a member must remember its votes",
            ));
        }
        let options = PeerOptions {
            listen: Some(peer_url.to_owned()),
            ..PeerOptions::default()
        };
        let mut bound = options.bind()?;
        let shared = self.db.shared();
        // Peers rely on every entry that this member has.
        let syncs = (shared.log.sync_eagerly()).map_err(flotilla_node::NodeError::Log)?;
        shared.with_node(|node| match node.link_watcher() {
            Some(_) => Err(invalid("this member is already listening for peers")),
            None => bound.link(node, &shared.failing),
        })?;
        if !is_on(Bug::ListeningDefersSyncs) {
            syncs.keep();
        }
        let url = bound.url.unwrap_or_default();
        self.publish(&url).map_err(|error| {
            let text = format!(
                "this member is listening at {url}, but the cluster has not recorded that URL: {error}; open the database again with \
                 `Options::listen`"
            );
            Error::new(error.kind(), text)
        })?;
        Ok(url)
    }

    /// Tells all members the name and the URL of this one, if there is a leader in time.
    pub(crate) fn publish(&self, url: &str) -> Result<()> {
        let shared = self.db.shared();
        let published = shared.with_node(|node| {
            shared.keyspaces().keep(node)?;
            Ok(node.publish(Vec::new())?)
        })?;
        if published.recv_timeout(PUBLISH_WAIT) == Err(mpsc::RecvTimeoutError::Timeout) {
            return Ok(());
        }
        let (id, peer_urls) = (self.id(), vec![url.to_owned()]);
        let members = self.members();
        if members
            .iter()
            .any(|member| member.id == id && member.peer_urls == peer_urls)
        {
            return Ok(());
        }
        let update = CommandOp::UpdateMember(UpdateMember { id, peer_urls });
        self.db.run(update).map(drop)
    }

    /// Waits for some time until this member counts where a majority is needed, unless it is a learner.
    fn wait_until_counted(&self) {
        let id = self.id();
        for _ in 0..TRIES {
            let status = self.db.keyspace_parts().as_root().status();
            let is_learner = |member: &Member| member.id == id && member.is_learner;
            let counts = status.voters.iter().any(|voter| voter.0 == id);
            if counts || self.members().iter().any(is_learner) {
                return;
            }
            crate::room::sleep(PAUSE);
        }
    }

    /// The id of this member.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.db.keyspace_parts().source.member
    }

    /// The id of the member that leads, as far as this one knows.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let status = self.db.keyspace_parts().as_root().status();
        status.leader.map(|leader| leader.0)
    }

    /// The members, as far as this one knows them.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let members = Roster::of(self.db.store(), &self.db.shared().data.peers).describe();
        members.into_iter().map(Member::from).collect()
    }

    /// Adds a member that is reached at this URL. It counts where a majority is needed as soon as it has the data. Open its directory
    /// with [`Options::join`].
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] before [`Cluster::listen`], and for an URL that another member has; [`ErrorKind::Busy`] while members that
    /// it needs are not there.
    pub fn add(&self, peer_url: impl Into<String>) -> Result<Member> {
        self.add_as(peer_url.into(), false)
    }

    /// Adds a member that has all data, and never counts where a majority is needed, until [`Cluster::promote`].
    ///
    /// # Errors
    /// As for [`Cluster::add`].
    pub fn add_learner(&self, peer_url: impl Into<String>) -> Result<Member> {
        self.add_as(peer_url.into(), true)
    }

    fn add_as(&self, peer_url: String, is_learner: bool) -> Result<Member> {
        let is_linked = |node: &mut Node| Ok(node.link_watcher().is_some());
        if !self.db.shared().with_node(is_linked)? {
            let text = "the new member could not reach this one: call `Cluster::listen` first";
            return Err(invalid(text));
        }
        if !is_url(&peer_url) {
            let text = format!(
                "{peer_url:?} is not a valid peer URL; use one such as http://10.0.0.2:2380"
            );
            return Err(invalid(text));
        }
        let id = flotilla_node::random_id()?.unsigned_abs();
        let add = AddMember {
            id,
            peer_urls: vec![peer_url],
            is_learner,
        };
        let members = self.change(Op::Add(add))?;
        let added = members.into_iter().find(|member| member.id == id);
        added.ok_or_else(|| {
            Error::new(
                ErrorKind::OutcomeUnknown,
                "the member was added, but has already been removed",
            )
        })
    }

    /// Lets a learner that has the data count where a majority is needed.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an id that is no learner's; [`ErrorKind::Busy`] while it lacks data.
    pub fn promote(&self, id: u64) -> Result<()> {
        self.change(Op::Promote(id)).map(drop)
    }

    /// Removes a member for ever: its database fails, and its directory cannot be opened any more.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`] for an id that is no member's; [`ErrorKind::Busy`] while too few others would be there.
    pub fn remove(&self, id: u64) -> Result<()> {
        self.change(Op::Remove(id)).map(drop)
    }

    /// Asks the leader for a change, again as long as it may become possible. Gives all members as they are then.
    fn change(&self, op: Op) -> Result<Vec<Member>> {
        self.db.shared().check_writable()?;
        // With one number, so that a change that was made is not made twice.
        self.db.shared().with_node(|_| Ok(()))?;
        let request = flotilla_node::random_id()?.unsigned_abs();
        let op = Some(op);
        let call: crate::Bytes = MemberCall { request, op }.encode_to_vec().into();
        let (mut refusal, mut unanswered) = (None, 0);
        for _ in 0..TRIES {
            let call = call.clone();
            let asked = (self.db).ask(|keyspace| async move { keyspace.ask_leader(call).await });
            let answer = match asked {
                Ok(answer) => answer,
                Err(error) if error.kind() != ErrorKind::NoLeader => return Err(error),
                // Each takes some seconds, and a leader that was lost may have begun the change.
                Err(_) => {
                    unanswered += 1;
                    if unanswered == UNANSWERED_MAX {
                        break;
                    }
                    continue;
                }
            };
            let answer = MemberAnswer::decode(answer)
                .map_err(|error| Error::new(ErrorKind::Failed, error.to_string()))?;
            let Some(error) = answer.error else {
                return Ok(answer.members.into_iter().map(Member::from).collect());
            };
            let error = refused(&error);
            if error.kind() != ErrorKind::Busy {
                return Err(error);
            }
            refusal = Some(error);
            crate::room::sleep(PAUSE);
        }
        match refusal {
            Some(refusal) if unanswered == 0 => Err(refusal),
            _ => Err(Error::new(
                ErrorKind::OutcomeUnknown,
                "no leader responded; the change may or may not have been applied: check `Cluster::members`",
            )),
        }
    }
}

/// The program's error for the refusal of a change.
fn refused(error: &MemberError) -> Error {
    let is = |refusal: &Refusal| refusal_of(refusal) == *error;
    let passes = [
        Refusal::NotEnoughStarted,
        Refusal::LearnerNotReady,
        Refusal::Unhealthy,
    ];
    let kind = if passes.iter().any(is) {
        ErrorKind::Busy
    } else if is(&Refusal::NoSpace) {
        ErrorKind::NoSpace
    } else {
        ErrorKind::Invalid
    };
    // The texts are those of etcd's clients.
    let text = (error.text.split_once(": ")).map_or(&*error.text, |(_, text)| text);
    Error::new(kind, format!("the membership was not changed: {text}"))
}
