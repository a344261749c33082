//! One run: a call fails, the member goes on, is stopped, is killed or loses its power, and all start again.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::ExitStatus;
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use flotilla_tests::cluster::Client;
use flotilla_tests::file_calls::{self, Fault, Lasting, Library, STRUCK};
use flotilla_tests::process::{READY, Server, Setup};
use flotilla_tests::symbols::Symbols;

use super::load::{CALL_PATIENCE, Load, Written};
use super::scene::{OLD_PAIR, Scene, Stage, Templates};
use super::{LOOK, power};

/// How long a start, a stop or an answer may take, on a machine that is busy with others: less than what a user would wait.
const PATIENCE: Duration = Duration::from_secs(20);
/// What follows the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Then {
    /// The member is used for a while, then stopped.
    Goes,
    /// SIGTERM at once.
    Stops,
    /// `kill -9` some calls later.
    Dies,
    /// The same, and with it goes what was not synced.
    Power,
}

impl Then {
    pub(crate) const ALL: [Self; 4] = [Self::Goes, Self::Stops, Self::Dies, Self::Power];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// As text: `scene=tail then=dies kind=... ...`, and for a second fault `; kind=... ...`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Run {
    pub(crate) scene: Scene,
    pub(crate) then: Then,
    pub(crate) faults: Vec<Fault>,
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<String> = self.faults.iter().map(Fault::to_string).collect();
        let (scene, then) = (self.scene.name(), self.then.name());
        write!(f, "scene={scene} then={then} {}", faults.join("; "))
    }
}

impl FromStr for Run {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut scene, mut then) = (Scene::Tail, Then::Goes);
        let mut faults = Vec::new();
        for text in text.split(';') {
            let mut rest = Vec::new();
            for part in text.split_whitespace() {
                if let Some(name) = part.strip_prefix("scene=") {
                    scene = Scene::named(name).ok_or_else(|| format!("no such scene: {name}"))?;
                } else if let Some(name) = part.strip_prefix("then=") {
                    let found = Then::ALL.into_iter().find(|then| then.name() == name);
                    then = found.ok_or_else(|| format!("nothing is called {name}"))?;
                } else {
                    rest.push(part);
                }
            }
            faults.push(rest.join(" ").parse()?);
        }
        Ok(Self {
            scene,
            then,
            faults,
        })
    }
}

/// What came of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// The member went on, or was ended from outside.
    Fine,
    /// It ended by itself, as it has to after a failed sync and may after EIO.
    Stopped,
    /// It did not start while the call failed, and said why.
    Refused,
    /// The call did not come.
    Missed,
    /// Something acknowledged is not there, or not as it was.
    Lost,
    /// Good data was called damaged.
    Misled,
    /// Good data was moved aside.
    Aside,
    /// It went on after a failed sync.
    Swallowed,
    /// It ended by itself for something that passes.
    Ended,
    /// It waits for something that does not come.
    Stuck,
}

impl Verdict {
    pub(crate) const ALL: [Self; 10] = [
        Self::Fine,
        Self::Stopped,
        Self::Refused,
        Self::Missed,
        Self::Lost,
        Self::Misled,
        Self::Aside,
        Self::Swallowed,
        Self::Ended,
        Self::Stuck,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn is_bad(self) -> bool {
        self >= Self::Lost
    }
}

/// What is wrong, and how it showed.
pub(crate) type Problem = (Verdict, String);

/// What all runs share.
pub(crate) struct Theatre {
    pub(crate) library: Library,
    pub(crate) symbols: Symbols,
    pub(crate) templates: Templates,
}

impl Theatre {
    /// One run, with what is wrong in it.
    pub(crate) fn play(&self, run: &Run, stage: &mut Stage) -> Problem {
        if run.scene.is_command() {
            return self.order(run, stage, None);
        }
        let written = self.prepare(run.scene, stage);
        let hurt = run.scene.hurt();
        let faults: Vec<&Fault> = run.faults.iter().collect();
        let data = stage.setups[hurt].data_dir.clone();
        let synced = stage.dir.join("synced");
        stage.setups[hurt]
            .env
            .push(file_calls::faults(&faults, &self.symbols));
        if run.then == Then::Power {
            power::begin(&data, &synced);
            let variable = ("FILE_CALLS_SYNCED".to_owned(), synced.display().to_string());
            stage.setups[hurt].env.push(variable);
        }
        let mut play = Play::begin(run, stage);
        let load = Load::start(&stage.urls(run.scene), written, true);
        let first = play.watch(&load);
        let written = load.finish();
        let log = play.servers.iter().map(|server| format!("{server}\n\n"));
        let log: String = log.collect();
        drop(play);
        let (verdict, text) = first;
        if verdict == Verdict::Missed {
            return (verdict, text);
        }
        if run.then == Then::Power {
            power::lose(&data, &synced, u64::from(run.faults[0].kill));
        }
        match self.start_again(run.scene, stage, &written) {
            // The first of the bad ones is the worst.
            Err((found, why)) if !verdict.is_bad() || found < verdict => {
                (found, format!("{why}\n{text}\n{log}"))
            }
            _ if verdict.is_bad() => (verdict, format!("{text}\n{log}")),
            _ => (verdict, text),
        }
    }

    /// A run without a fault, whose calls are written to a file.
    pub(crate) fn rehearse(&self, scene: Scene, stage: &mut Stage, trace: &Path) {
        let nothing = Run {
            scene,
            then: Then::Goes,
            faults: Vec::new(),
        };
        if scene.is_command() {
            let (verdict, text) = self.order(&nothing, stage, Some(trace));
            assert_eq!(verdict, Verdict::Fine, "without a fault: {text}");
            return;
        }
        let written = self.prepare(scene, stage);
        let variable = ("FILE_CALLS_TRACE".to_owned(), trace.display().to_string());
        stage.setups[scene.hurt()].env.push(variable);
        let mut play = Play::begin(&nothing, stage);
        let load = Load::start(&stage.urls(scene), written, true);
        let (verdict, text) = play.watch(&load);
        load.finish();
        assert_eq!(verdict, Verdict::Missed, "without a fault: {text}");
    }

    fn prepare(&self, scene: Scene, stage: &mut Stage) -> Written {
        let written = stage.prepare(scene, self.templates.of(scene).as_deref());
        for setup in &mut stage.setups {
            setup.env = self.library.env(&setup.data_dir);
            let slow = scene.slow_reads_us().to_string();
            setup.env.push(("FILE_CALLS_SLOW".into(), slow));
        }
        written
    }

    /// Starts all members without faults, and compares what they have with what was acknowledged.
    fn start_again(&self, scene: Scene, stage: &Stage, written: &Written) -> Result<(), Problem> {
        let mut servers = Vec::new();
        for setup in &stage.setups[..scene.members()] {
            let mut setup = setup.clone();
            setup.env.clear();
            servers.push((setup.spawn(), setup.data_dir));
        }
        let lost = |text: String| (Verdict::Lost, text);
        for (member, (server, data)) in servers.iter_mut().enumerate() {
            if !server.has_line_within(READY, PATIENCE) {
                let ended = server.exit_within(Duration::ZERO);
                let verdict = ended.map_or(Verdict::Stuck, |_| Verdict::Lost);
                let text = format!("member {member} does not start again: {ended:?}\n{server}");
                return Err((verdict, text));
            }
            let names = fs::read_dir(data).unwrap().flatten();
            let aside = names.map(|entry| entry.file_name().display().to_string());
            let aside: Vec<String> = aside.filter(|name| name.contains("damaged")).collect();
            if !aside.is_empty() {
                return Err((Verdict::Aside, format!("{aside:?}")));
            }
        }
        let mut clients: Vec<Client> = (0..scene.members()).map(|at| stage.client(at)).collect();
        if scene == Scene::Keyspaces {
            clients = vec![Client::new(&stage.urls(scene)[0], CALL_PATIENCE)];
        }
        if scene == Scene::Migrates {
            let (key, value) = OLD_PAIR;
            let found = clients[0].get(key, false);
            if !matches!(&found, Ok(Some(found)) if found == value) {
                return Err(lost(format!("{key}: expected {value}, found {found:?}")));
            }
        }
        for (member, client) in clients.iter().enumerate() {
            // One that joins has what the others have a while later.
            let until = Instant::now() + PATIENCE;
            loop {
                let wrong = written.differences(client, scene.is_pair());
                if wrong.is_empty() {
                    break;
                }
                if scene.members() == 1 || Instant::now() > until {
                    return Err(lost(format!("member {member}: {}", wrong.join("\n"))));
                }
                thread::sleep(LOOK);
            }
        }
        Ok(())
    }
}

/// The members of a run.
struct Play<'a> {
    run: &'a Run,
    servers: Vec<Server>,
}

impl<'a> Play<'a> {
    /// Starts the members. Those that cannot be started because of the fault are left out.
    fn begin(run: &'a Run, stage: &Stage) -> Self {
        let together = if run.scene == Scene::Voters { 3 } else { 1 };
        let setups = &stage.setups;
        let servers = setups[..together].iter().map(Setup::spawn).collect();
        let mut play = Self { run, servers };
        if run.scene.is_pair() && play.servers[0].has_line_within(READY, PATIENCE) {
            let client = stage.client(0);
            let url = |member: usize| format!("http://127.0.0.1:{}", setups[member].peer_port);
            let added = client.status().and_then(|status| {
                let id = status.header.map_or(0, |header| header.member_id);
                client.member_update(id, &url(0))?;
                client.member_add(&url(1), true)
            });
            // Otherwise the fault met the member before, which is judged by itself.
            if added.is_ok() {
                play.servers.push(setups[1].spawn());
            }
        }
        play
    }

    fn hurt(&mut self) -> Option<&mut Server> {
        self.servers.get_mut(self.run.scene.hurt())
    }

    /// Lets the fault happen, and what follows it.
    fn watch(&mut self, load: &Load) -> Problem {
        let run = self.run;
        let Some(server) = self.hurt() else {
            return (Verdict::Missed, "the member never began".to_owned());
        };
        let mut ended = None;
        // On a busy machine the call may come later than it was seen.
        let times = if run.faults.is_empty() { 1 } else { 2 };
        if !server.has_line_within(STRUCK, run.scene.lasts() * times) {
            // Some calls come with the end alone.
            server.terminate();
            ended = server.exit_within(PATIENCE);
            if !server.log().contains(STRUCK) {
                return match ended {
                    Some(status) if status.success() => (Verdict::Missed, String::new()),
                    _ => (Verdict::Ended, format!("without a fault: {ended:?}")),
                };
            }
        }
        let outcome = match (ended, run.then) {
            (Some(status), _) => self.judge(status),
            (None, Then::Goes) => self.goes_on(load),
            (None, Then::Stops) => self.stop(),
            (None, Then::Dies | Then::Power) => {
                // The library kills it; a process that does nothing more is not reached by that.
                let ended = server.exit_within(Duration::from_millis(400));
                ended.map_or(Ok(Verdict::Fine), |status| self.judge(status))
            }
        };
        outcome.map_or_else(|problem| problem, |verdict| (verdict, String::new()))
    }

    /// The faults that have happened.
    fn struck(&self) -> &'a [Fault] {
        let log = self.servers[self.run.scene.hurt()].log();
        let count = log.matches(STRUCK).count();
        &self.run.faults[..count.min(self.run.faults.len())]
    }

    /// Whether a sync failed. One that finds no space may end the member as well, or count as a full disk.
    fn is_sync(&self, errors: &[&str]) -> bool {
        let mut faults = self.struck().iter();
        faults.any(|fault| fault.kind == "sync" && errors.contains(&fault.error.as_str()))
    }

    fn goes_on(&mut self, load: &Load) -> Result<Verdict, Problem> {
        let lasting = self.run.faults.iter().map(|fault| fault.lasting).max();
        let lasting = lasting.unwrap_or(Lasting::Once);
        let passes = Duration::from_millis(lasting.ms().unsigned_abs());
        let begun = Instant::now();
        let mut acknowledged = load.acknowledged();
        loop {
            let server = self.hurt().expect("it was hurt");
            if let Some(status) = server.exit_within(LOOK) {
                return self.judge(status);
            }
            if begun.elapsed() < passes {
                acknowledged = load.acknowledged();
            } else if self.is_sync(&["EIO"]) {
                if begun.elapsed() > PATIENCE {
                    return Err((Verdict::Swallowed, "it goes on after a failed sync".into()));
                }
            } else if lasting == Lasting::Ever {
                if begun.elapsed() > Duration::from_millis(300) {
                    return self.stop();
                }
            } else if load.acknowledged() > acknowledged + 3 {
                return self.stop();
            } else if begun.elapsed() > PATIENCE {
                return Err((Verdict::Stuck, "it takes no writes any more".into()));
            }
        }
    }

    /// SIGTERM.
    fn stop(&mut self) -> Result<Verdict, Problem> {
        let server = self.hurt().expect("it was hurt");
        server.terminate();
        match server.exit_within(PATIENCE) {
            Some(status) => self.judge(status),
            None => Err((Verdict::Stuck, "it does not end at SIGTERM".into())),
        }
    }

    /// What the end of the process says.
    fn judge(&mut self, status: ExitStatus) -> Result<Verdict, Problem> {
        let is_sync = self.is_sync(&["EIO", "ENOSPC", "EDQUOT"]);
        let struck = self.struck();
        let errors = |some: &[&str]| {
            let mut faults = struck.iter();
            faults.any(|fault| some.contains(&fault.error.as_str()))
        };
        let is_short = |fault: &Fault| ["EINTR", "short"].contains(&fault.error.as_str());
        let stays = |fault: &Fault| fault.error == "EMFILE" && fault.lasting == Lasting::Ever;
        let may_end = is_sync || errors(&["EIO", "EACCES"]) || struck.iter().any(stays);
        let server = self.hurt().expect("it was hurt");
        let log = server.log();
        let began = log.contains(READY);
        let mut last = log.lines().filter(|line| line.starts_with("error: "));
        let last = last.next_back().unwrap_or("it says nothing").to_owned();
        let code = status.code();
        if code == Some(3) || last.contains("backup") {
            return Err((Verdict::Misled, last));
        }
        match code {
            Some(0) if self.is_sync(&["EIO"]) => {
                Err((Verdict::Swallowed, "exit code 0 after a failed sync".into()))
            }
            Some(0) => Ok(Verdict::Fine),
            None if self.run.faults.iter().any(|fault| fault.kill > 0) => Ok(Verdict::Fine),
            Some(1) if may_end && began => Ok(Verdict::Stopped),
            Some(1) if !began && !struck.iter().all(is_short) => Ok(Verdict::Refused),
            _ => Err((Verdict::Ended, format!("{status}: {last}"))),
        }
    }
}
