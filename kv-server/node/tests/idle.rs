//! What a member alone costs while nobody asks anything of it. In a process of its own, since it measures all of it.
#![expect(
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "the kernel tells of threads in files"
)]

use std::collections::BTreeMap;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use flotilla_node::{Node, NodeConfig, Observers};

/// Those that a user was promised.
const THREADS_MAX: usize = 8;
const MEMORY_MAX_KB: u64 = 12 << 10;
/// The host looks every second whether the engine has made durable what was written, so that the log can shrink.
const PATROL: &str = "flotilla-host";

fn field(status: &str, name: &str) -> String {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.unwrap_or_default().trim().to_owned()
}

/// How often each thread of the node has waited since it began.
fn waits() -> BTreeMap<String, u64> {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    // One may have ended meanwhile.
    let tasks =
        tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("status")).ok());
    let tasks = tasks.map(|status| {
        let waits = field(&status, "voluntary_ctxt_switches:").parse().unwrap();
        (field(&status, "Name:"), waits)
    });
    tasks
        .filter(|(name, _)| name.starts_with("flotilla"))
        .collect()
}

#[test]
fn idle_costs_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let failed = || Box::new(|error: &str| panic!("{error}"));
    let config = NodeConfig::from(flotilla_node::Config {
        alone: true,
        ..flotilla_node::Config::new(dir.path())
    });
    let mut node = Node::start(&config, failed(), Observers::default()).unwrap();
    assert!(node.wait_until_serving().unwrap());
    node.keep_keyspaces(Vec::new(), Box::new(|_, _| Ok(())), failed())
        .unwrap();

    // What the start began comes to its end first.
    let (_nobody, nothing) = channel::<()>();
    let begun = Instant::now();
    let mut before = waits();
    loop {
        assert!(nothing.recv_timeout(Duration::from_secs(2)).is_err());
        let now = waits();
        let awake = now.iter().filter(|(name, waits)| {
            before.get(*name).is_none_or(|before| before != *waits) && *name != PATROL
        });
        let awake: Vec<_> = awake.collect();
        if awake.is_empty() {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{awake:?}");
        before = now;
    }
    assert!(before.len() <= THREADS_MAX, "{before:?}");
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let memory: u64 = field(&status, "RssAnon:")
        .trim_end_matches(" kB")
        .parse()
        .unwrap();
    assert!(memory <= MEMORY_MAX_KB, "{memory} kB");
    node.stop().unwrap();
}
