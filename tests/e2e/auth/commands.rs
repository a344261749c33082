//! `flotilla user`, `role` and `auth`, and the reach of the permissions that they grant.

use std::fs::{self, File};
use std::process::Command;

use flotilla_tests::process::{Server, Setup};
use tempfile::TempDir;

use crate::binary;

/// Runs command lines against one endpoint. Words are separated by one space, and `~` is a space within a word.
pub(super) struct Cli(pub(super) String);

impl Cli {
    /// A first word `token=SECRET` sets the Consul token.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(binary());
        let token = line
            .strip_prefix("token=")
            .and_then(|rest| rest.split_once(' '));
        let (token, line) = token.unwrap_or(("", line));
        command.env("CONSUL_HTTP_TOKEN", token);
        command.args(line.split(' ').map(|word| word.replace('~', " ")));
        command.env("FLOTILLA_ENDPOINTS", &self.0);
        command
    }

    pub(super) fn run(&self, line: &str) -> (i32, String) {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().unwrap(), text)
    }

    #[track_caller]
    pub(super) fn ok(&self, line: &str) -> String {
        let (code, text) = self.run(line);
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    pub(super) fn enable(&self) {
        // With the credentials of the other keyspaces, in case they are protected.
        self.ok("token=top user add root:top --user root:top");
        self.ok("token=top auth enable --user root:top");
    }
}

fn start() -> (TempDir, Server, Cli) {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(binary(), &dir.path().join("data"));
    setup.flags.push("--bcrypt-cost=4".to_owned());
    (dir, setup.start(), Cli(setup.url()))
}

#[test]
fn commands_manage_users_roles_and_authentication() {
    let (dir, _server, cli) = start();
    let file = dir.path().join("password");
    fs::write(&file, "a:b\r\n").unwrap();
    let mut add = cli.command("user add al --password-stdin");
    assert!(
        add.stdin(File::open(file).unwrap())
            .output()
            .unwrap()
            .status
            .success()
    );
    #[rustfmt::skip]
    let steps = [
        ("auth enable", 1, "flotilla user add root"),
        ("user add root:", 2, "empty"),
        ("user add root:top --json", 0, r#"{"added":"root"}"#),
        ("user add host --no-password", 0, "added"),
        ("user list", 0, "al\nhost\nroot\n"),
        ("user grant al app", 1, "flotilla role add"),
        ("role add app", 0, "added"),
        ("user grant al app", 0, "granted"),
        ("role grant app read", 2, "required arguments"),
        ("role grant app read b a", 2, "after KEY"),
        ("role grant app write --database shop", 2, "readwrite"),
        ("role grant app read --ranged a/b", 2, "slash"),
        ("role grant app readwrite app/ --prefix", 0, "granted"),
        ("role grant app read --database shop --json", 0, r#""database":"shop""#),
        ("role get app", 0, "read on the SQL database shop\nreadwrite on the prefix app/\n"),
        ("role revoke app app/", 1, "exactly"),
        ("auth status", 0, "disabled"),
        ("auth enable", 0, "enabled"),
        ("auth status --json", 0, r#"{"enabled":true}"#),
        ("auth disable", 1, "--user"),
        ("role list --user al:a:b", 1, "the role root"),
        ("user get al --user al:a:b --json", 0, r#""roles":["app"]"#),
        ("user passwd al:new --user root:top", 0, "changed"),
        ("put app/a 1 --user al:a:b", 1, "authentication failed"),
        ("put app/a 1 --user al:new", 0, ""),
        ("put app0 1 --user al:new", 1, "denied"),
        ("user revoke al app --user root:top", 0, "revoked"),
        ("put app/a 1 --user al:new", 1, "denied"),
        ("user delete root --user root:top", 1, "must remain"),
        ("auth disable --user root:top", 0, "disabled"),
        ("user delete al", 0, "deleted"),
        ("role delete app", 0, "deleted"),
        ("user list --json", 0, r#"{"users":["host","root"]}"#),
        ("role list --json", 0, r#"{"roles":[]}"#),
    ];
    for (line, code, part) in steps {
        let found = cli.run(line);
        assert!(
            found.0 == code && found.1.contains(part),
            "{line}: {found:?}"
        );
    }
}

#[test]
fn permission_reaches_ranged_keyspaces_and_databases_only_if_it_names_them() {
    let (_dir, _server, cli) = start();
    for line in [
        "user add al:pw",
        "role add app",
        "user grant al app",
        "ranges create bank --split boundary",
    ] {
        cli.ok(line);
    }
    cli.enable();
    cli.ok("sql -c create~table~t(a~int) --user root:top");
    // Whether the user writes an etcd key, a ranged key and a row, and sees the boundaries.
    for (keys, expected) in [
        ("/ --from-key", [true, false, false, false]),
        ("0 z", [true, false, false, false]),
        ("@bank/ --from-key", [true, true, false, true]),
        ("--ranged bank", [false, true, false, true]),
        ("--ranged bank k --from-key", [false, true, false, false]),
        ("--ranged bank a k", [false; 4]),
        ("--database postgres", [false, false, true, false]),
        ("@ --prefix", [false; 4]),
        ("@sql: --prefix", [false; 4]),
        ("@a/ @z/", [false; 4]),
        (" --prefix", [true, false, false, false]),
    ] {
        cli.ok(&format!("role grant app readwrite {keys} --user root:top"));
        let may = |line: &str| cli.run(&format!("{line} --user al:pw")).0 == 0;
        let found = [
            may("put k 1"),
            may("put -k bank k 1"),
            may("sql -c insert~into~t~values(1)"),
            cli.ok("ranges list --user al:pw").contains("boundary"),
        ];
        assert_eq!(found, expected, "{keys}");
        cli.ok(&format!("role revoke app {keys} --user root:top"));
    }
}

#[test]
fn grant_follows_its_database_or_keyspace_and_not_the_name() {
    let (_dir, _server, cli) = start();
    cli.enable();
    let root = |line: &str| cli.ok(&format!("{line} --user root:top"));
    let sql = |text: &str| root(&format!("sql -c {}", text.replace(' ', "~")));
    for line in ["user add al:pw", "role add app", "user grant al app"] {
        root(line);
    }
    let opens = |name: &str| {
        cli.run(&format!("sql -d {name} -c select~1 --user al:pw"))
            .0
            == 0
    };

    // A grant that comes first waits for the creation, also for that of a copy.
    root("role grant app read --database staging");
    root("role grant app read --database copy");
    sql("create database staging");
    root("sql -d staging -c create~table~t(a~int)");
    sql("create database prod");
    sql("create database copy template staging");
    assert_eq!(["staging", "copy", "prod"].map(opens), [true, true, false]);

    sql("alter database staging rename to old");
    sql("create database staging");
    assert_eq!(["old", "staging"].map(opens), [true, false]);
    let failed = cli.run("sql -c alter~database~old~rename~to~prod --user root:top");
    assert!(failed.0 != 0 && opens("old"), "{failed:?}");

    sql("drop database old");
    sql("create database old");
    root("role grant app read --database unused");
    sql("alter database prod rename to unused");
    root("ranges drop sql:copy --yes");
    sql("create database copy");
    assert_eq!(["old", "unused", "copy"].map(opens), [false; 3]);

    root("ranges create bank");
    root("role grant app readwrite --ranged bank k --prefix");
    cli.ok("put -k bank k 1 --user al:pw");
    root("ranges drop bank --yes");
    root("ranges create bank");
    assert_ne!(cli.run("put -k bank k 1 --user al:pw").0, 0);
    assert!(!root("role get app").contains(" on "));
}
