//! The memory that the operating system allows this process.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a measurement of the process's memory is used.
const MEASURED_EVERY: Duration = Duration::from_millis(5);
/// How long the limits are used. A container can be resized while it runs.
const LIMITS_READ_EVERY: Duration = Duration::from_secs(1);
/// The resource limits, each with the figure in `/proc/self/status` that it bounds.
const RESOURCES: [(&str, &str); 2] = [
    ("Max address space", "VmSize:"),
    ("Max data size", "VmData:"),
];

/// The least of the machine's memory, the limits of the process's control groups, and its resource limits. `None` outside of Linux.
#[must_use]
pub fn memory_limit() -> Option<u64> {
    Limits::new(&read).least()
}

/// The same, with the resource limits as they are set, and not only their part that is left after stacks and unused pages.
#[must_use]
pub fn hard_memory_limit() -> Option<u64> {
    let limits = Limits::new(&read);
    (limits.mapped.into_iter().flatten().chain(limits.resident)).min()
}

/// Whether the process is so close to one of those limits that the kernel may soon kill it, or refuse an allocation.
///
/// The first call opens a file, so that later ones work without a free descriptor.
#[must_use]
pub fn is_memory_exhausted() -> bool {
    static GAUGE: LazyLock<Mutex<Option<Gauge>>> = LazyLock::new(|| Mutex::new(Gauge::open()));
    let mut gauge = GAUGE.lock().unwrap_or_else(PoisonError::into_inner);
    gauge.as_mut().is_some_and(Gauge::is_exhausted)
}

struct Gauge {
    limits: Limits,
    limits_at: Instant,
    status: File,
    last: Option<(Instant, bool)>,
}

#[expect(
    clippy::disallowed_methods,
    reason = "only the server measures its process"
)]
impl Gauge {
    fn open() -> Option<Self> {
        let status = File::open("/proc/self/status").inspect_err(|error| {
            if cfg!(target_os = "linux") {
                tracing::warn!(%error, "cannot read /proc/self/status, so large statements are not refused when memory runs short; mount /proc and restart");
            }
        });
        Some(Self {
            limits: Limits::new(&read),
            limits_at: Instant::now(),
            status: status.ok()?,
            last: None,
        })
    }

    fn is_exhausted(&mut self) -> bool {
        let is_stale = self
            .last
            .take_if(|(at, _)| at.elapsed() > MEASURED_EVERY)
            .is_some();
        if is_stale && self.limits_at.elapsed() > LIMITS_READ_EVERY {
            self.limits_at = Instant::now();
            self.limits.update(&read);
        }
        let measure = || {
            let status = (self.status.rewind()).and_then(|()| io::read_to_string(&self.status));
            let is_reached = status.is_ok_and(|status| self.limits.are_reached(&status));
            (Instant::now(), is_reached)
        };
        self.last.get_or_insert_with(measure).1
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "these files belong to the kernel"
)]
fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn number(text: &str, label: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.strip_prefix(label)?.split_whitespace();
        words.next()?.parse().ok()
    })
}

/// The part of a resource limit that is left for data. It also counts the stacks of threads, and the pages that the allocator or a growing
/// buffer has mapped and not used.
fn usable(limit: u64) -> u64 {
    limit - (limit / 2).min(limit / 4 + (256 << 20))
}

struct Limits {
    resident: Option<u64>,
    /// In the order of [`RESOURCES`].
    mapped: [Option<u64>; 2],
}

impl Limits {
    fn new(read: &dyn Fn(&str) -> String) -> Self {
        let mut resident = vec![number(&read("/proc/meminfo"), "MemTotal:").map(|kib| kib << 10)];
        for line in read("/proc/self/cgroup").lines() {
            let (mount, group, files) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
                [_, "", group] => ("", group, &["memory.max", "memory.high"][..]),
                [_, "memory", group] => ("/memory", group, &["memory.limit_in_bytes"][..]),
                _ => continue,
            };
            // A container may see its own group at the root of the mount.
            for group in Path::new(group).ancestors() {
                for file in files {
                    let path = format!("/sys/fs/cgroup{mount}{}", group.join(file).display());
                    resident.push(number(&read(&path), ""));
                }
            }
        }
        Self {
            resident: resident.into_iter().flatten().min(),
            mapped: RESOURCES.map(|(label, _)| number(&read("/proc/self/limits"), label)),
        }
    }

    /// Keeps the old limits if no file can be read, as when the process has no free descriptor.
    fn update(&mut self, read: &dyn Fn(&str) -> String) {
        let new = Self::new(read);
        if new.resident.is_some() {
            *self = new;
        }
    }

    fn least(&self) -> Option<u64> {
        let mapped = self.mapped.into_iter().flatten().map(usable);
        mapped.chain(self.resident).min()
    }

    fn are_reached(&self, status: &str) -> bool {
        let bytes = |label| number(status, label).unwrap_or(0) << 10;
        // gVisor reports only the sum.
        let resident = number(status, "RssAnon:").map_or_else(|| bytes("VmRSS:"), |kib| kib << 10);
        // The allocator never unmaps its arenas, so only the resident memory shows that they have room again.
        let is_mapped = |(limit, (_, label)): (Option<u64>, _)| {
            limit.is_some_and(|limit| bytes(label) > limit / 8 * 7 && resident > usable(limit))
        };
        self.resident.is_some_and(|limit| resident > limit / 8 * 7)
            || self.mapped.into_iter().zip(RESOURCES).any(is_mapped)
    }
}

#[cfg(test)]
mod tests {
    #[cfg(target_os = "linux")]
    use super::Gauge;
    use super::Limits;

    #[test]
    #[cfg(target_os = "linux")]
    fn gauge_measures_again_through_its_open_file() {
        let mut gauge = Gauge::open().unwrap();
        for (limit, expected) in [(u64::MAX, false), (8, true), (u64::MAX, false), (8, true)] {
            (gauge.limits.resident, gauge.last) = (Some(limit), None);
            assert_eq!(gauge.is_exhausted(), expected);
        }
    }

    #[test]
    fn least_limit_of_any_source_applies() {
        for (file, content, expected) in [
            ("/sys/fs/cgroup/a/b/memory.max", "max\n", 8192),
            ("/sys/fs/cgroup/a/memory.max", "100\n", 100),
            ("/sys/fs/cgroup/a/memory.high", "120\n", 120),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "200\n", 200),
            (
                "/proc/self/limits",
                "Max data size  unlimited\nMax address space  300  400",
                150,
            ),
        ] {
            let read = |path: &str| {
                String::from(match path {
                    "/proc/meminfo" => "MemTotal:   8 kB\n",
                    "/proc/self/cgroup" => "4:memory:/docker/x\n0::/a/b\n",
                    _ if path == file => content,
                    _ => "",
                })
            };
            let mut limits = Limits::new(&|_| "MemTotal: 1 kB".to_owned());
            limits.update(&read);
            limits.update(&|_| String::new());
            assert_eq!(limits.least(), Some(expected), "{file}");
        }
    }

    #[test]
    fn resource_limit_is_reached_only_while_its_pages_are_in_use() {
        let limits = Limits {
            resident: Some(1_000 << 10),
            mapped: [None, Some(400 << 10)],
        };
        for (resident, data, expected) in [
            (100, 390, false),
            (210, 300, false),
            (210, 360, true),
            (880, 0, true),
        ] {
            for label in ["VmRSS: 9000 kB\nRssAnon", "VmRSS"] {
                let status =
                    format!("VmSize: 9000 kB\n{label}: {resident} kB\nVmData: {data} kB\n");
                assert_eq!(limits.are_reached(&status), expected, "{status}");
            }
        }
    }
}
