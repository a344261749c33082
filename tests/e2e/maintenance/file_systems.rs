//! Data directories on file systems with other habits, which `oddfs.py` imitates through FUSE.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use flotilla_effort::skip;
use tempfile::TempDir;

use crate::binary;

/// A mount in a namespace of its own, which ends with its process.
struct Mount {
    process: Child,
    point: PathBuf,
    _dir: TempDir,
}

impl Mount {
    fn new(habit: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let [backing, point] = ["backing", "mounted"].map(|name| dir.path().join(name));
        for folder in [&backing, &point] {
            std::fs::create_dir(folder).unwrap();
        }
        let mut command = Command::new("unshare");
        command.args(["--mount", "python3", "-c", include_str!("oddfs.py"), habit]);
        let process = command.args([&backing, &point]).stdout(Stdio::piped());
        let mount = process.spawn().ok().map(|process| Self {
            process,
            point,
            _dir: dir,
        });
        let mounted = mount.and_then(|mut mount| {
            let output = BufReader::new(mount.process.stdout.take().unwrap());
            output.lines().next().map(|_| mount)
        });
        if mounted.is_none() {
            skip("this process cannot mount a FUSE file system with unshare and python3");
        }
        mounted
    }

    /// Runs a command on a data directory in the mount.
    fn run(&self, words: &[&str]) -> Output {
        let mut command = Command::new("nsenter");
        command.arg(format!("--mount=/proc/{}/ns/mnt", self.process.id()));
        command.arg(binary()).args(words).arg("--data-dir");
        command.arg(self.point.join("data")).output().unwrap()
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // It has exited if it could not mount.
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

#[test]
fn database_opens_where_inode_numbers_change_or_cannot_be_read() {
    for habit in ["fat", "wsl"] {
        let Some(mount) = Mount::new(habit) else {
            return;
        };
        for value in ["1", "2", "3"] {
            let put = mount.run(&["put", "key", value]);
            assert!(put.status.success(), "{habit}: {put:?}");
        }
        assert_eq!(mount.run(&["get", "key"]).stdout.trim_ascii(), b"3");
    }
}

#[test]
fn writer_refuses_a_file_system_that_ignores_locks() {
    let Some(mount) = Mount::new("anylock") else {
        return;
    };
    // The second attempt finds the lock's file.
    for _ in 0..2 {
        let put = mount.run(&["put", "key", "value"]);
        let text = String::from_utf8_lossy(&put.stderr);
        assert!(
            !put.status.success() && text.contains("named volume"),
            "{put:?}"
        );
    }
}
