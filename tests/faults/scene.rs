//! What goes on while a call fails: which members run, and what they begin with.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, READY, Server, Setup, free_port};

use super::load::{CALL_PATIENCE, Load, Written, clean, fill};
use super::{FLOTILLA, LOOK};

/// How often the server of a template is stopped. Each stop flushes a run.
const STOPS: usize = 3;
/// A single-node server of format 3, below the folder of the binary's package.
const OLD_DATA: &str = "../tests/data/releases/format-3/one.stopped.tar.gz";
/// A key of that server, and its value.
pub(crate) const OLD_PAIR: (&str, &str) = ("plain", "kept");

/// One for each way to reach places in the code that others do not reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scene {
    /// The first start, with an empty directory.
    Fresh,
    /// A start with a log to replay, then flushes, merges, backups.
    Tail,
    /// The same with merges that last, so that flushes come in between.
    Slow,
    /// The same with a full quota: history is removed, and its space is reclaimed.
    Quota,
    /// As `Tail`, with a log that no longer begins with the first entry, and goes on to be shortened.
    Trimmed,
    /// Removed history is worth whole tables.
    History,
    /// A learner joins a member and is sent a snapshot. The calls of the learner fail.
    Joins,
    /// Those of the member that sends it.
    Sends,
    /// Those of one of three voters.
    Voters,
    /// A member with another keyspace beside the default one.
    Keyspaces,
    /// A start that migrates the engine of an older format.
    Migrates,
    /// `flotilla snapshot save`, and its own calls.
    Saves,
    /// `flotilla snapshot restore`.
    Restores,
    /// `flotilla log salvage`.
    Salvages,
    /// `flotilla recover`, of one of three voters.
    Recovers,
}

impl Scene {
    pub(crate) const ALL: [Self; 15] = [
        Self::Tail,
        Self::Slow,
        Self::Fresh,
        Self::Trimmed,
        Self::Joins,
        Self::Sends,
        Self::History,
        Self::Quota,
        Self::Voters,
        Self::Keyspaces,
        Self::Migrates,
        Self::Saves,
        Self::Restores,
        Self::Salvages,
        Self::Recovers,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scene| scene.name() == name)
    }

    /// Members that there are in the end.
    pub(crate) fn members(self) -> usize {
        match self {
            Self::Joins | Self::Sends => 2,
            Self::Voters => 3,
            _ => 1,
        }
    }

    /// The one whose calls fail.
    pub(crate) fn hurt(self) -> usize {
        usize::from(self == Self::Joins)
    }

    /// The calls of a command fail, none of a server.
    pub(crate) fn is_command(self) -> bool {
        matches!(
            self,
            Self::Saves | Self::Restores | Self::Salvages | Self::Recovers
        )
    }

    /// A member joins another one that runs.
    pub(crate) fn is_pair(self) -> bool {
        matches!(self, Self::Joins | Self::Sends)
    }

    /// How much longer each read of the engine's thread takes.
    pub(crate) fn slow_reads_us(self) -> u32 {
        if self == Self::Slow { 8_000 } else { 0 }
    }

    /// How long it takes to come by all places.
    pub(crate) fn lasts(self) -> Duration {
        Duration::from_millis(match self {
            Self::Fresh | Self::Migrates => 1_500,
            Self::History | Self::Slow => 6_000,
            _ => 4_000,
        })
    }

    /// What it begins with is made once.
    fn template(self) -> Option<Self> {
        match self {
            Self::Fresh | Self::Voters | Self::Keyspaces => None,
            Self::Joins | Self::Sends => Some(Self::Trimmed),
            Self::Slow | Self::Quota | Self::Saves | Self::Salvages => Some(Self::Tail),
            other => Some(other),
        }
    }
}

/// Where a run works, one at a time: directories and ports of its members.
pub(crate) struct Stage {
    pub(crate) dir: PathBuf,
    pub(crate) setups: Vec<Setup>,
    /// The port of another keyspace.
    keyspace_port: u16,
}

impl Stage {
    pub(crate) fn new(dir: &Path) -> Self {
        fs::create_dir_all(dir).unwrap();
        let setup = |member| Setup::new(FLOTILLA, &dir.join(format!("m{member}")));
        Self {
            dir: dir.to_owned(),
            setups: (0..3).map(setup).collect(),
            keyspace_port: free_port(),
        }
    }

    /// Clears the stage for a scene, and puts there what it begins with.
    pub(crate) fn prepare(&mut self, scene: Scene, begins: Option<&Template>) -> Written {
        fs::remove_dir_all(&self.dir).unwrap();
        fs::create_dir_all(&self.dir).unwrap();
        let peer = |setup: &Setup| format!("http://127.0.0.1:{}", setup.peer_port);
        let voters = self.setups.iter().enumerate();
        let voters = voters.map(|(member, setup)| format!("m{member}={}", peer(setup)));
        let voters: Vec<String> = voters.collect();
        for (member, setup) in self.setups.iter_mut().enumerate() {
            setup.name = format!("m{member}");
            setup.env.clear();
            // Durable, and a new table, after so few entries.
            let flags = "--snapshot-count 12 --corrupt-check-time 0 --election-timeout 400 --heartbeat-interval 50";
            setup.flags = flags.split(' ').map(str::to_owned).collect();
            setup.initial_cluster =
                (matches!(scene, Scene::Voters | Scene::Recovers)).then(|| voters.join(","));
            if scene.is_pair() && member == 1 {
                setup.initial_cluster = Some(voters[..2].join(","));
                setup.flags.push("--initial-cluster-state=existing".into());
            }
            if scene == Scene::Quota {
                setup.flags.push("--quota-backend-bytes=3000000".into());
            }
            if scene == Scene::Keyspaces {
                let url = format!("other=http://127.0.0.1:{}", self.keyspace_port);
                setup.flags.extend(["--keyspace".to_owned(), url]);
            }
        }
        let Some(template) = begins else {
            return Written::default();
        };
        copy(&template.dir, &self.setups[0].data_dir);
        template.written.clone()
    }

    pub(crate) fn client(&self, member: usize) -> Client {
        Client::new(&self.setups[member].url(), CALL_PATIENCE)
    }

    /// Where clients write: not at a voter whose calls fail, since others go on without it.
    pub(crate) fn urls(&self, scene: Scene) -> Vec<String> {
        match scene {
            Scene::Keyspaces => vec![format!("http://127.0.0.1:{}", self.keyspace_port)],
            Scene::Voters => self.setups[1..].iter().map(Setup::url).collect(),
            _ => vec![self.setups[0].url()],
        }
    }
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// A data directory as `kill -9` left it, and what was written there.
pub(crate) struct Template {
    dir: PathBuf,
    written: Written,
}

/// Templates, made when they are first needed.
pub(crate) struct Templates {
    dir: PathBuf,
    made: Mutex<BTreeMap<Scene, Arc<Template>>>,
}

impl Templates {
    pub(crate) fn new(dir: PathBuf) -> Self {
        let made = Mutex::default();
        Self { dir, made }
    }

    pub(crate) fn of(&self, scene: Scene) -> Option<Arc<Template>> {
        let scene = scene.template()?;
        let dir = self.dir.join(scene.name());
        // Before the lock is taken, as it needs another one.
        let tail = (scene == Scene::Restores)
            .then(|| self.of(Scene::Tail))
            .flatten();
        let mut made = self.made.lock().unwrap();
        let make = || {
            Arc::new(match (scene, tail) {
                (Scene::Restores, Some(tail)) => make_backup(&tail, &dir),
                (Scene::Recovers, _) => make_voter(&dir),
                (Scene::Migrates, _) => unpack_old(&dir),
                _ => make(scene, &dir),
            })
        };
        Some(Arc::clone(made.entry(scene).or_insert_with(make)))
    }
}

/// The engine gets tables to merge, and the log a tail to replay.
fn make(scene: Scene, dir: &Path) -> Template {
    let mut setup = Setup::new(FLOTILLA, dir);
    setup.name = "m0".to_owned();
    let mut server = setup.start();
    let client = Client::new(server.url(), PATIENCE);
    match scene {
        Scene::Trimmed => {
            while dir.join("log/0000000000000001.seg").exists() {
                fill(&client, 1_000, 10, 12_000);
                clean(&client);
            }
        }
        // Revisions are kept beside their keys.
        Scene::History => fill(&client, 1_500, 25_000, 10),
        _ => {}
    }
    let (mut written, mut stops) = (Written::default(), 0);
    loop {
        let load = Load::start(&[server.url().to_owned()], written, false);
        let begun = Instant::now();
        while load.acknowledged() < 60 {
            assert!(begun.elapsed() < PATIENCE, "{server}");
            thread::sleep(LOOK);
        }
        if stops == STOPS {
            server.kill_9();
            let (written, dir) = (load.finish(), dir.to_owned());
            return Template { dir, written };
        }
        written = load.finish();
        // A stop flushes what there is.
        server.terminate();
        assert!(server.wait_exit().success(), "{server}");
        stops += 1;
        server = setup.start();
    }
}

/// A directory whose engine has an older format.
fn unpack_old(dir: &Path) -> Template {
    fs::create_dir_all(dir).unwrap();
    let unpacked = Command::new("tar")
        .args(["--strip-components=1", "--no-same-owner", "-xzf"])
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(OLD_DATA))
        .arg("-C")
        .arg(dir)
        .output()
        .unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
    let (written, dir) = (Written::default(), dir.to_owned());
    Template { dir, written }
}

/// A directory with the file `backup`, and nothing else.
fn make_backup(tail: &Template, dir: &Path) -> Template {
    let data = dir.with_extension("server");
    copy(&tail.dir, &data);
    let mut setup = Setup::new(FLOTILLA, &data);
    setup.name = "m0".to_owned();
    let server = setup.start();
    fs::create_dir_all(dir).unwrap();
    let saved = Command::new(FLOTILLA)
        .args(["snapshot", "save"])
        .arg(dir.join("backup"))
        .args(["--endpoint", server.url()])
        .output()
        .unwrap();
    assert!(saved.status.success(), "{saved:?}");
    let (written, dir) = (tail.written.clone(), dir.to_owned());
    Template { dir, written }
}

/// One of three voters that has everything.
fn make_voter(dir: &Path) -> Template {
    let mut stage = Stage::new(&dir.with_extension("stage"));
    stage.prepare(Scene::Voters, None);
    let servers: Vec<Server> = stage.setups.iter().map(Setup::spawn).collect();
    servers
        .iter()
        .for_each(|server| server.wait_for_line(READY));
    let load = Load::start(&stage.urls(Scene::Voters), Written::default(), false);
    let until = Instant::now() + PATIENCE;
    while load.acknowledged() < 100 {
        assert!(Instant::now() < until, "{}", servers[0]);
        thread::sleep(LOOK);
    }
    let written = load.finish();
    while !written.differences(&stage.client(0), true).is_empty() {
        assert!(Instant::now() < until, "{}", servers[0]);
        thread::sleep(LOOK);
    }
    servers.into_iter().for_each(Server::kill_9);
    let data = &stage.setups[0].data_dir;
    copy(data, dir);
    let dir = dir.to_owned();
    Template { dir, written }
}
