//! Commands that an operator gives, whose own calls on files fail: backups, restoring, salvage, recovery.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use flotilla_tests::file_calls::{self, Fault};
use flotilla_tests::process::{PATIENCE, READY, Server, Setup};

use super::FLOTILLA;
use super::run::{Problem, Run, Theatre, Then, Verdict};
use super::scene::{Scene, Stage};

/// One of them, and what it works on.
struct Order {
    scene: Scene,
    args: Vec<String>,
    /// What it makes, and what of it may be left after a failure.
    target: PathBuf,
    /// The data directory to look at in the end.
    data: PathBuf,
}

impl Order {
    fn new(scene: Scene, stage: &Stage) -> Self {
        let [from, to] = [0, 1].map(|member: usize| stage.setups[member].data_dir.clone());
        let file = stage.dir.join("backup");
        let text = |path: &Path| path.display().to_string();
        let url = stage.setups[0].url();
        let (args, target, data) = match scene {
            Scene::Saves => (
                format!("snapshot save {} --endpoint {url}", text(&file)),
                &file,
                &to,
            ),
            Scene::Restores => {
                let backup = text(&from.join("backup"));
                let args = format!("snapshot restore {backup} --data-dir {}", text(&to));
                (args, &to, &to)
            }
            Scene::Salvages => {
                let args = format!("log salvage {} --to {}", text(&from), text(&to));
                (args, &to, &to)
            }
            _ => (
                format!("recover --force-new-cluster {}", text(&from)),
                &to,
                &from,
            ),
        };
        Self {
            scene,
            args: args.split(' ').map(str::to_owned).collect(),
            target: target.clone(),
            data: data.clone(),
        }
    }

    /// Gives it, and waits for its end, but not for ever.
    fn give(&self, env: &[(String, String)]) -> Output {
        // The variables are for the last program alone: a watched one cannot begin another.
        let mut command = Command::new("timeout");
        command.args(["--signal=KILL", "30", "env"]);
        command.args(env.iter().map(|(name, value)| format!("{name}={value}")));
        command.arg(FLOTILLA).args(&self.args).output().unwrap()
    }

    /// Gives it without a fault, after what the one before left was removed, as its message says.
    fn give_again(&self) -> Result<(), Problem> {
        for ending in ["", ".restoring"] {
            let left = PathBuf::from(format!("{}{ending}", self.target.display()));
            let _ = fs::remove_dir_all(&left);
            let _ = fs::remove_file(&left);
        }
        let output = self.give(&[]);
        let told = told(&output);
        let is_done =
            self.scene == Scene::Recovers && told.contains("the only voter of its cluster");
        if output.status.success() || is_done {
            return Ok(());
        }
        Err((
            Verdict::Lost,
            format!("given again: {}: {told}", output.status),
        ))
    }
}

fn told(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().to_owned()
}

impl Theatre {
    /// A run whose faults meet a command.
    pub(crate) fn order(&self, run: &Run, stage: &mut Stage, trace: Option<&Path>) -> Problem {
        let template = self.templates.of(run.scene);
        let written = stage.prepare(run.scene, template.as_deref());
        let order = Order::new(run.scene, stage);
        let server: Option<Server> = (run.scene == Scene::Saves).then(|| stage.setups[0].start());
        let mut env = self.library.env(&stage.dir);
        let faults: Vec<&Fault> = run.faults.iter().collect();
        env.push(file_calls::faults(&faults, &self.symbols));
        env.extend(trace.map(|path| ("FILE_CALLS_TRACE".into(), path.display().to_string())));
        let output = order.give(&env);
        let (told, code) = (told(&output), output.status.code());
        if trace.is_none() && !told.contains(file_calls::STRUCK) {
            return (Verdict::Missed, told);
        }
        let passes = matches!(run.faults.first(), Some(fault) if ["EINTR", "short"].contains(&&*fault.error));
        let verdict = match code {
            Some(0) => Verdict::Fine,
            Some(1) if !passes => Verdict::Refused,
            Some(1) => Verdict::Ended,
            // What cannot be read of a log may hold what was acknowledged, so its copy is not called whole.
            Some(3)
                if run.scene == Scene::Salvages
                    && (told.contains("os error") || told.contains("--accept-loss")) =>
            {
                Verdict::Refused
            }
            Some(3) => Verdict::Misled,
            // `timeout` ends as the command does, which the library killed, or by itself.
            _ if run.then == Then::Dies && told.contains(file_calls::STRUCK) => Verdict::Fine,
            _ => Verdict::Stuck,
        };
        if verdict.is_bad() {
            return (verdict, format!("{}: {told}", output.status));
        }
        // What a salvage could not read is not in the copy, and it says so.
        if (code != Some(0) || run.scene == Scene::Salvages)
            && let Err(problem) = order.give_again()
        {
            return problem;
        }
        drop(server);
        match self.look(&order, stage, &written) {
            Ok(()) => (verdict, told),
            Err(text) => (Verdict::Lost, format!("{text}\n{told}")),
        }
    }

    /// Starts a server on what the command made.
    fn look(
        &self,
        order: &Order,
        stage: &Stage,
        written: &super::load::Written,
    ) -> Result<(), String> {
        if order.scene == Scene::Saves {
            let mut restore = Order::new(Scene::Restores, stage);
            restore.args[2] = order.target.display().to_string();
            restore.give_again().map_err(|(_, text)| text)?;
        }
        let mut setup: Setup = stage.setups[0].clone();
        setup.data_dir.clone_from(&order.data);
        if order.scene != Scene::Recovers {
            setup.name = "default".to_owned();
        }
        let server = setup.spawn();
        if !server.has_line_within(READY, PATIENCE) {
            return Err(format!("no server starts on it: {server}"));
        }
        match &written.differences(&stage.client(0), false)[..] {
            [] => Ok(()),
            wrong => Err(wrong.join("\n")),
        }
    }
}
