//! Probes that run a program, and the rules about them: whoever may register one runs programs as this server.

use std::io;
use std::net::SocketAddr;
use std::process::{ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};

use super::{Outcome, ScriptProbe, Status, text};

/// Which scripts are run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scripts {
    /// None.
    #[default]
    Never,
    /// Those in files of the configuration.
    OfFiles,
    /// Also those of requests.
    Always,
}

impl Scripts {
    /// Whether a script may run, or be registered.
    pub(crate) fn allow(self, is_of_file: bool) -> bool {
        match self {
            Self::Never => false,
            Self::OfFiles => is_of_file,
            Self::Always => true,
        }
    }

    /// To be asked at a start: anyone who reaches a listener could set scripts.
    ///
    /// # Errors
    /// The reason why the server may not start, and the remedy.
    pub fn check_exposure(self, needs_token: bool, listeners: &[SocketAddr]) -> Result<(), String> {
        let open = listeners.iter().find(|address| !address.ip().is_loopback());
        match open {
            Some(address) if self == Self::Always && !needs_token => Err(format!(
                "enable_script_checks lets anyone who can reach {address} run programs on this machine: enable ACLs with \
                 default_policy = \"deny\", listen on loopback only, or set enable_local_script_checks instead"
            )),
            _ => Ok(()),
        }
    }
}

/// Ends a program that takes too long, and all that it has started.
struct Group {
    child: Child,
    /// None once it has ended: the number may soon be that of another one.
    id: Option<Pid>,
}

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            // It may have ended just now.
            let _ = kill_process_group(id, Signal::KILL);
        }
    }
}

pub(super) async fn probe(
    probe: &ScriptProbe,
    output_max: usize,
    scripts: Scripts,
) -> Result<Outcome, String> {
    if !scripts.allow(probe.is_of_file) {
        return Err("scripts are not enabled on this server".to_owned());
    }
    let (program, arguments) = probe
        .command
        .split_first()
        .ok_or("the check specifies no program")?;
    let (status, output) = run(program, arguments, output_max)
        .await
        .map_err(|error| format!("cannot run {program}: {error}"))?;
    let verdict = match status.code() {
        Some(0) => Status::Passing,
        Some(1) => Status::Warning,
        _ => Status::Critical,
    };
    Ok(Outcome::new(verdict, output))
}

async fn run(
    program: &str,
    arguments: &[String],
    output_max: usize,
) -> io::Result<(ExitStatus, String)> {
    let (reader, writer) = io::pipe()?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(writer.try_clone()?)
        .stdout(writer)
        .process_group(0)
        .kill_on_drop(true);
    let child = command.spawn()?;
    // It holds the writing ends, which would keep the pipe open.
    drop(command);
    let id = child.id().and_then(|id| i32::try_from(id).ok());
    let mut group = Group {
        child,
        id: id.and_then(Pid::from_raw),
    };
    let mut reader = Receiver::from_owned_fd(reader.into())?;
    let mut output = Vec::new();
    let status = {
        let read = copy(&mut reader, &mut output, output_max);
        tokio::pin!(read);
        tokio::select! {
            status = group.child.wait() => status?,
            // A program may close its output long before it ends.
            read = &mut read => {
                read?;
                group.child.wait().await?
            }
        }
    };
    group.id = None;
    // The last of its output is in the pipe. The end may never come: programs that it has left behind hold the pipe open.
    let mut rest = [0; 4_096];
    while output.len() < output_max
        && let Ok(length @ 1..) = rustix::io::read(&reader, &mut rest)
    {
        output.extend_from_slice(&rest[..length]);
    }
    Ok((status, text(&output, output_max)))
}

/// Reads all, so that the program is not held up, and keeps the beginning.
async fn copy(reader: &mut Receiver, output: &mut Vec<u8>, max: usize) -> io::Result<()> {
    let mut buffer = [0; 4_096];
    loop {
        let length = reader.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        let room = max.saturating_sub(output.len());
        output.extend_from_slice(&buffer[..length.min(room)]);
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    fn script(text: &str) -> ScriptProbe {
        ScriptProbe {
            command: ["/bin/sh", "-c", text].map(str::to_owned).to_vec(),
            is_of_file: false,
        }
    }

    #[tokio::test]
    async fn exit_code_decides_the_status_and_output_is_shown() {
        // A background process holds the output open until this test drops the pipe that it reads.
        let (reader, _writer) = io::pipe().unwrap();
        let pipe = format!("/proc/{}/fd/{}", std::process::id(), reader.as_raw_fd());
        let left_behind = format!("exec 3<{pipe}; echo left; read -r line <&3 &");
        for (text, status, output) in [
            ("echo fine", Status::Passing, "fine\n"),
            ("echo so so >&2; exit 1", Status::Warning, "so so\n"),
            ("exit 2", Status::Critical, ""),
            ("kill -9 $$", Status::Critical, ""),
            ("exec >&- 2>&-; exit 1", Status::Warning, ""),
            (left_behind.as_str(), Status::Passing, "left\n"),
        ] {
            let outcome = probe(&script(text), 4_096, Scripts::Always).await;
            assert_eq!(outcome, Ok(Outcome::new(status, output)), "{text}");
        }
    }

    #[tokio::test]
    async fn long_output_is_cut_and_does_not_hold_the_program_up() {
        let long =
            script("a=aaaaaaaaaaaaaaaa; while [ ${#a} -lt 1000000 ]; do a=$a$a; done; echo $a");
        let outcome = probe(&long, 10, Scripts::Always).await.unwrap();
        assert_eq!(outcome, Outcome::new(Status::Passing, "a".repeat(10)));
    }

    #[tokio::test]
    async fn program_that_takes_too_long_ends_with_all_that_it_started() {
        let (reader, writer) = io::pipe().unwrap();
        // Both programs hold a copy of the writing end, as their error output.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "exec 3<&0; read -r line <&3 & echo >&2; read -r line"]);
        let (input, _held_open) = io::pipe().unwrap();
        command.stdin(input);
        command.stderr(writer).process_group(0).kill_on_drop(true);
        let child = command.spawn().unwrap();
        drop(command);
        let id = Pid::from_raw(i32::try_from(child.id().unwrap()).unwrap());
        let mut reader = Receiver::from_owned_fd(reader.into()).unwrap();
        // The second program has started.
        reader.read_u8().await.unwrap();
        drop(Group { child, id });
        let mut output = Vec::new();
        let end = copy(&mut reader, &mut output, 0);
        timeout(Duration::from_secs(10), end)
            .await
            .unwrap()
            .unwrap();
    }

    #[tokio::test]
    async fn scripts_run_only_where_they_are_enabled() {
        let mut of = script("exit 0");
        for (scripts, is_of_file, runs) in [
            (Scripts::Never, true, false),
            (Scripts::OfFiles, false, false),
            (Scripts::OfFiles, true, true),
            (Scripts::Always, false, true),
        ] {
            of.is_of_file = is_of_file;
            assert_eq!(probe(&of, 0, scripts).await.is_ok(), runs);
        }
    }

    #[test]
    fn scripts_of_requests_need_acl_or_loopback() {
        let all: [SocketAddr; 2] = ["127.0.0.1:1", "0.0.0.0:2"].map(|a| a.parse().unwrap());
        assert!(Scripts::Always.check_exposure(false, &all).is_err());
        assert!(Scripts::Always.check_exposure(true, &all).is_ok());
        assert!(Scripts::Always.check_exposure(false, &all[..1]).is_ok());
        assert!(Scripts::OfFiles.check_exposure(false, &all).is_ok());
    }
}
