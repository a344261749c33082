//! One member of a demo: a server with the flags of `flotilla server`, whose disk and network do as the demo orders.
//!
//! It ends with its standard input, so a demo that is killed leaves no process behind.

use std::io::{BufRead, Write};
use std::net::TcpListener;
use std::process::exit;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use clap::{ArgMatches, Command};
use flotilla_etcd::pb::command::{Command as Entry, command::Op};
use flotilla_etcd::pb::etcdserverpb::PutRequest;
use flotilla_etcd::server::{Metrics, PageOptions};
use flotilla_node::{DATA_GROUP, KeyspaceKind, Node, WantedKeyspace};
use kv_server::assembly::{Listeners, Server, observers};
use multiraft::Fatal;
use multiraft::tap::Tap;
use prost::Message;
use raft_log::GroupId;
use raft_log::vfs::{SlowFs, Slowness};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::home::Home;
use super::protocol::{Order, Told};
use super::watcher::Watcher;
use crate::config::{self, ServerConfig};
use crate::failure::{Failure, failure_of};
use crate::listen::SocketFiles;
use crate::{logging, server};

pub(crate) const NAME: &str = "demo-member";
/// What is not told yet; more is lost.
const TOLD_MAX: usize = 4_096;
/// Keys of [`Order::Fill`] that are under way.
const FILLING_MAX: usize = 256;

pub(crate) fn command() -> Command {
    let command = config::server_command().name(NAME).hide(true);
    command.about("Run one member of the demo; started by `flotilla demo`")
}

/// The way of the story to the demo. It never blocks.
#[derive(Clone)]
pub(super) struct Teller(SyncSender<Told>);

impl Teller {
    fn start() -> Self {
        let (told, lines) = mpsc::sync_channel(TOLD_MAX);
        thread::spawn(move || {
            for told in lines {
                let line = serde_json::to_string(&told).expect("the story is plain data");
                let mut out = std::io::stdout().lock();
                if writeln!(out, "{line}").and_then(|()| out.flush()).is_err() {
                    // The demo is gone, and with it standard input: that ends the process.
                    return;
                }
            }
        });
        Self(told)
    }

    pub(super) fn tell(&self, told: Told) {
        // What a demo that is behind does not hear comes again, or is old.
        drop(self.0.try_send(told));
    }
}

/// Serves until standard input ends.
pub(crate) fn run(flags: &ArgMatches) -> Result<(), Failure> {
    // The environment is the demo's, and may name another cluster.
    let settings = config::gather(flags, |_| None).map_err(Failure::Usage)?;
    let config = ServerConfig::new(&settings).map_err(Failure::Usage)?;
    logging::init(config.log_level, config.log_format, config.log_output);
    let home = Home::of_member(&config.data_dir);
    let home = home.map_err(|error| Failure::failed("locking the demo's directory", error))?;
    let teller = Teller::start();
    let for_tap = teller.clone();
    let tap = Tap::new(
        &config.name,
        DATA_GROUP,
        Box::new(move |event| for_tap.tell(Told::Event(event))),
    );
    let slowness = Slowness::default();
    let (orders, received) = mpsc::channel();
    let listening = Ears {
        home,
        tap: tap.clone(),
        slowness: slowness.clone(),
        teller: teller.clone(),
        orders,
    };
    thread::spawn(move || listening.listen());

    let mut files = SocketFiles::default();
    let clients = files.bind(&config.listen_client, "--listen-client-urls")?;
    let peers = files.bind(&config.listen_peer, "--listen-peer-urls")?;
    let page = PageOptions {
        show: config.show_page,
        settings: Arc::new(config::for_page(&settings)),
        data_dir: Some(config.data_dir.clone()),
    };
    let mut setup = server::setup(&config, None, None, page);
    let metrics = Arc::new(Metrics::new());
    let mut observers = observers(&metrics);
    let sync_us = Arc::new(AtomicU64::new(0));
    let (observe, of_late) = (observers.sync, Arc::clone(&sync_us));
    observers.sync = Arc::new(move |took: Duration| {
        observe(took);
        let took = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let before = of_late.load(Ordering::Relaxed);
        // The first one makes files, and says little.
        let now = if before == 0 {
            took
        } else {
            (3 * before + took) / 4
        };
        of_late.store(now, Ordering::Relaxed);
    });
    let disk = move |observer| -> Arc<dyn raft_log::vfs::Vfs> {
        Arc::new(SlowFs::new(slowness.clone(), observer))
    };
    setup.node.disk = Some(Arc::new(disk));
    setup.node.network = Some(Arc::new(tap.clone()));
    let refused = Arc::new(OnceLock::new());
    let for_watcher = Arc::clone(&refused);
    let failed = move |error: Fatal| {
        tracing::error!(error = error.to_string(), "this member cannot continue");
        match error {
            // The demo shows the refusal first, and then stops the member itself.
            Fatal::WrongDirectory { refusal, .. } => drop(refused.set(refusal)),
            Fatal::Removed | Fatal::Other(_) => exit(1),
        }
    };
    let for_node = failed.clone();
    let for_node = Box::new(move |error: &str| for_node(Fatal::Other(error.to_owned())));
    let node = Node::start(&setup.node, for_node, observers);
    let node = node.map_err(failure_of)?;
    let watcher = Watcher::new(
        &node,
        &config.name,
        tap,
        teller.clone(),
        sync_us,
        for_watcher,
    );
    thread::spawn(move || watcher.watch());

    let listeners = |_: &Metrics| {
        let open = |sockets: Vec<TcpListener>| sockets.into_iter().map(Into::into).collect();
        Ok(Listeners {
            calls: open(clients),
            peers: open(peers),
            ..Listeners::default()
        })
    };
    let node = (node, metrics);
    let served = Server::around(
        node,
        setup,
        Box::new(listeners),
        &mut || false,
        Arc::new(failed),
    );
    let server = served.map_err(|error| Failure::Failed(error.to_string()))?;
    let server = server.expect("nobody tells it to end while it starts");
    teller.tell(Told::Serves);
    obey(&server, &received, &teller);
    Ok(())
}

/// Hears the orders of the demo.
struct Ears {
    home: Home,
    tap: Tap,
    slowness: Slowness,
    teller: Teller,
    /// To those that need a server.
    orders: Sender<Order>,
}

impl Ears {
    /// Ends the process with standard input.
    fn listen(mut self) {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            match serde_json::from_str(&line) {
                Ok(Order::Network(faults)) => self.tap.suffer(faults),
                Ok(Order::Disk(ms)) => self.slowness.set(ms),
                Ok(Order::Answer(number)) => self.teller.tell(Told::Obeyed(number)),
                // The server may be about to end.
                Ok(order) => drop(self.orders.send(order)),
                Err(error) => tracing::warn!(%error, line, "ignoring an invalid command"),
            }
        }
        logging::flush();
        self.home.leave_with_all();
        exit(0);
    }
}

/// Carries out the orders that need a server, for as long as the process lives.
fn obey(server: &Server, orders: &Receiver<Order>, teller: &Teller) {
    let node = server.node();
    for order in orders {
        match order {
            Order::Fill {
                keyspace,
                keys,
                bytes,
            } => {
                let saved =
                    group_of(node, &keyspace).map_or(0, |group| fill(node, group, keys, bytes));
                teller.tell(Told::Filled(saved));
            }
            Order::Keyspace(name) => node.want_keyspace(
                KeyspaceKind::Etcd,
                WantedKeyspace {
                    name,
                    client_urls: Vec::new(),
                },
            ),
            Order::HandOver { keyspace, to } => {
                let members = flotilla_etcd::api::Cluster::members(&node.view());
                let to = members.into_iter().find(|member| member.name == to);
                if let (Some(group), Some(to)) = (group_of(node, &keyspace), to) {
                    node.handle.transfer(group, raft_log::NodeId(to.id));
                }
            }
            Order::Network(_) | Order::Disk(_) | Order::Answer(_) => {
                unreachable!("they need no server")
            }
        }
    }
}

/// The group of a keyspace, if this member has it. The default one has no name.
fn group_of(node: &Node, keyspace: &str) -> Option<GroupId> {
    if keyspace.is_empty() {
        return Some(DATA_GROUP);
    }
    let known = node.keyspace.store.keyspaces();
    let group = GroupId(known.get(keyspace)?.group);
    node.handle.has(group).then_some(group)
}

/// Writes keys with values that cannot be compressed, many at a time, and returns how many are saved.
fn fill(node: &Node, group: GroupId, keys: u64, bytes: usize) -> u64 {
    let mut random = SmallRng::seed_from_u64(keys);
    let (answers, answered) = mpsc::channel();
    let (mut under_way, mut saved) = (0, 0);
    let mut take = |under_way: &mut usize| {
        let answer = answered.recv().unwrap_or(false);
        saved += u64::from(answer);
        *under_way -= 1;
    };
    for key in 0..keys {
        let mut value = vec![0; bytes];
        random.fill(&mut value[..]);
        let put = PutRequest {
            key: format!("filler-{key}").into(),
            value: value.into(),
            ..PutRequest::default()
        };
        let entry = Entry::from(Op::Put(put));
        let answers = answers.clone();
        let reply = Box::new(move |done: Result<_, _>| {
            // Nobody waits any more once the node stops.
            let _ = answers.send(done.is_ok());
        });
        node.handle
            .propose(group, entry.encode_to_vec().into(), reply);
        under_way += 1;
        if under_way == FILLING_MAX {
            take(&mut under_way);
        }
    }
    while under_way > 0 {
        take(&mut under_way);
    }
    saved
}
