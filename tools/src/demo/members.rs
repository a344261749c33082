//! The members of a demo as processes: started, killed, and told what goes wrong.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Instant;

use super::member::NAME;
use super::picture::{Member, Phase, Picture, SLOWER_MS};
use super::protocol::Order;

/// The processes that run, by member.
pub(super) struct Members {
    /// Holds their data directories and logs.
    home: PathBuf,
    /// Tells the cluster of this demo from others that had the same ports.
    token: String,
    /// Members that the cluster begins with.
    nodes: usize,
    picture: Arc<Mutex<Picture>>,
    running: Mutex<BTreeMap<String, Running>>,
}

struct Running {
    child: Child,
    orders: ChildStdin,
}

impl Members {
    pub(super) fn new(
        home: &Path,
        token: String,
        nodes: usize,
        picture: &Arc<Mutex<Picture>>,
    ) -> Self {
        Self {
            home: home.to_owned(),
            token,
            nodes,
            picture: Arc::clone(picture),
            running: Mutex::default(),
        }
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn picture(&self) -> MutexGuard<'_, Picture> {
        self.picture.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Where a member has its data.
    pub(super) fn data_dir(&self, name: &str) -> PathBuf {
        self.home.join(name)
    }

    fn log(&self, name: &str) -> PathBuf {
        self.home.join(format!("{name}.log"))
    }

    /// The flags of a member, as `flotilla server` takes them.
    pub(super) fn flags(&self, member: &Member, all: &[Member]) -> Vec<String> {
        let (clients, peers) = (member.client_url(), member.peer_url());
        // The first configuration is what it was, whoever came and went since.
        let named = if member.joined { all.len() } else { self.nodes };
        let named = all.iter().take(named);
        let cluster: Vec<_> = named
            .map(|one| format!("{}={}", one.name, one.peer_url()))
            .collect();
        let cluster = cluster.join(",");
        let state = if member.joined { "existing" } else { "new" };
        let data_dir = self.data_dir(&member.name).display().to_string();
        let flags: [(&str, &str); 12] = [
            ("name", &member.name),
            ("data-dir", &data_dir),
            ("listen-client-urls", &clients),
            ("advertise-client-urls", &clients),
            ("listen-peer-urls", &peers),
            ("initial-advertise-peer-urls", &peers),
            ("initial-cluster", &cluster),
            ("initial-cluster-state", state),
            ("initial-cluster-token", &self.token),
            // So that a member that lags soon needs the whole state, and that old values do not fill the disk.
            ("snapshot-count", "1000"),
            ("auto-compaction-mode", "revision"),
            ("auto-compaction-retention", "100000"),
        ];
        let flags = flags.iter();
        flags
            .map(|(name, value)| format!("--{name}={value}"))
            .collect()
    }

    /// Starts a member on the directory that it has, if there is one.
    pub(super) fn start(self: &Arc<Self>, name: &str) -> Result<(), String> {
        if self.running().contains_key(name) {
            return Ok(());
        }
        let flags = {
            let picture = self.picture();
            let member = picture
                .member(name)
                .ok_or_else(|| format!("there is no member {name}"))?;
            self.flags(member, &picture.members)
        };
        let spawn = || {
            let log = OpenOptions::new()
                .create(true)
                .append(true)
                .open(self.log(name))?;
            let mut child = Command::new(std::env::current_exe()?)
                .arg(NAME)
                .args(flags)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(log)
                // Ctrl-C is for the demo, which ends them.
                .process_group(0)
                .spawn()?;
            let orders = child.stdin.take().expect("it was asked to be a pipe");
            let story = child.stdout.take().expect("it was asked to be a pipe");
            io::Result::Ok((child, orders, story))
        };
        let (child, orders, story) =
            spawn().map_err(|error| format!("starting member {name}: {error}"))?;
        let pid = child.id();
        self.running()
            .insert(name.to_owned(), Running { child, orders });
        {
            let mut picture = self.picture();
            if let Some(member) = picture.member_mut(name) {
                (member.phase, member.since) = (Phase::Starts, Instant::now());
            }
        }
        self.order_faults(name);
        let (members, name) = (Arc::clone(self), name.to_owned());
        thread::spawn(move || members.hear(&name, pid, story));
        Ok(())
    }

    /// Takes the story of a member, until its process ends.
    fn hear(&self, name: &str, pid: u32, story: ChildStdout) {
        for line in BufReader::new(story).lines().map_while(Result::ok) {
            if let Ok(told) = serde_json::from_str(&line) {
                let running = self.running();
                // What a killed one told last is no news of its successor.
                if running
                    .get(name)
                    .is_some_and(|running| running.child.id() == pid)
                {
                    self.picture().hear(name, told);
                }
            }
        }
        let mut running = self.running();
        if running
            .get(name)
            .is_none_or(|running| running.child.id() != pid)
        {
            return; // killed by the demo
        }
        let mut ended = running.remove(name).expect("it was there just now");
        drop(running);
        // It closed its end of the pipe, so it has ended or is about to.
        drop(ended.child.wait());
        let reason = last_error(&self.log(name))
            .unwrap_or_else(|| "it was killed from outside the demo".to_owned());
        self.is_down(name);
        self.picture()
            .say(format!("{name} exited unexpectedly: {reason}"));
    }

    /// Kills a member as a power cut would, and returns when it is gone. The id of its process is returned, if it ran.
    pub(super) fn kill(&self, name: &str) -> Option<u32> {
        let mut running = self.running().remove(name)?;
        // Both fail only when it is gone already.
        let _ = running.child.kill();
        let _ = running.child.wait();
        self.is_down(name);
        Some(running.child.id())
    }

    fn is_down(&self, name: &str) {
        if let Some(member) = self.picture().member_mut(name) {
            (member.phase, member.since) = (Phase::Down, Instant::now());
        }
    }

    /// Removes the data of a member that does not run.
    pub(super) fn lose_disk(&self, name: &str) -> Result<(), String> {
        let dir = self.data_dir(name);
        match fs::remove_dir_all(&dir) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(format!("removing {}: {error}", dir.display()))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn order(&self, name: &str, order: &Order) {
        if let Some(running) = self.running().get_mut(name) {
            let line = serde_json::to_string(order).expect("orders are plain data");
            // A member that has ended is told of elsewhere.
            let _ = writeln!(running.orders, "{line}");
        }
    }

    /// Tells a member what is wrong with its network and its disk.
    fn order_faults(&self, name: &str) {
        let (faults, slower_ms) = {
            let picture = self.picture();
            let is_slow = picture.member(name).is_some_and(|member| member.is_slow);
            (picture.faults(name), if is_slow { SLOWER_MS } else { 0 })
        };
        self.order(name, &Order::Network(faults));
        self.order(name, &Order::Disk(slower_ms));
    }

    /// Tells all of them, `first` before the others: with that one a cut is complete.
    pub(super) fn order_all_faults(&self, first: &str) {
        self.order_faults(first);
        let others: Vec<_> = self
            .running()
            .keys()
            .filter(|name| *name != first)
            .cloned()
            .collect();
        others.iter().for_each(|name| self.order_faults(name));
    }

    /// Kills all.
    pub(super) fn end(&self) {
        let names: Vec<_> = self.running().keys().cloned().collect();
        for name in names {
            self.kill(&name);
        }
    }
}

/// The last line of a log that tells of an error, without its date.
fn last_error(log: &Path) -> Option<String> {
    let lines = BufReader::new(File::open(log).ok()?)
        .lines()
        .map_while(Result::ok);
    let errors = lines.filter_map(|line| {
        let (_, text) = line
            .split_once("ERROR ")
            .or_else(|| line.split_once("error: "))?;
        Some(text.to_owned())
    });
    errors.last()
}
