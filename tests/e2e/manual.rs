//! `flotilla man` and `flotilla completions`. `tools/dist/check` also gives their output to mandoc and zsh.
#![expect(clippy::unwrap_used, reason = "a test stops at its first failure")]

use std::fs;
use std::process::{Command, Output};

use crate::binary;

fn flotilla(args: &[&str]) -> Output {
    let mut command = Command::new(binary());
    command.args(args).env("FLOTILLA_USER", "root:hunter2");
    command.output().unwrap()
}

fn stdout(args: &[&str]) -> String {
    let output = flotilla(args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn new_directory_man_writes_a_page_for_each_visible_command() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path().join("man/man1");
    stdout(&["man", "--dir", dir.to_str().unwrap()]);
    let read = |name| fs::read_to_string(dir.join(name)).unwrap();
    assert_eq!(read("flotilla.1"), stdout(&["man"]));
    let save = read("flotilla-snapshot-save.1");
    assert_eq!(save, stdout(&["man", "snapshot", "save"]));
    assert!(save.contains("FLOTILLA_USER"), "{save}");
    assert!(!save.contains("hunter2"), "{save}");
    assert!(!dir.join("flotilla-hot-paths.1").exists());
    assert!(!dir.join("flotilla-help.1").exists());
}

#[test]
fn unknown_command_or_shell_exits_2_and_prints_nothing() {
    for args in [&["man", "snapshot", "nope"][..], &["completions", "nope"]] {
        let output = flotilla(args);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("nope"));
    }
}

#[test]
fn every_shell_completions_offer_flags_but_no_hidden_command() {
    for shell in ["bash", "fish", "zsh"] {
        let script = stdout(&["completions", shell]);
        assert!(script.contains("listen-client-urls"), "{shell}");
        assert!(!script.contains("hot-paths"), "{shell}");
    }
}

#[test]
fn partial_flag_in_bash_is_completed() {
    let script = r#"eval "$("$0" completions bash)"
        COMP_WORDS=(flotilla server --data-d) COMP_CWORD=2
        _flotilla flotilla --data-d server
        echo "${COMPREPLY[@]}""#;
    let mut bash = Command::new("bash");
    let output = bash.args(["-c", script, binary()]).output().unwrap();
    assert_eq!(output.stdout, b"--data-dir\n", "{output:?}");
}
