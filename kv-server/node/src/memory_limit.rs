//! The memory that the operating system allows this process.

use std::path::Path;

/// The least of the machine's memory, the limits of the process's control groups, and its resource limits. `None` outside of Linux.
#[doc(hidden)]
#[must_use]
#[expect(
    clippy::disallowed_methods,
    reason = "these files belong to the kernel"
)]
pub fn memory_limit() -> Option<u64> {
    least_limit(&|path| std::fs::read_to_string(path).unwrap_or_default())
}

fn least_limit(read: &dyn Fn(&str) -> String) -> Option<u64> {
    let number = |path: &str, label: &str| {
        read(path).lines().find_map(|line| {
            line.strip_prefix(label)?
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()
        })
    };
    // These also count the stacks of threads, and the pages that the allocator or a growing buffer has mapped and not used.
    let usable = |limit: u64| limit - (limit / 2).min(limit / 4 + (256 << 20));
    let mut limits = vec![
        number("/proc/meminfo", "MemTotal:").map(|kib| kib << 10),
        number("/proc/self/limits", "Max address space").map(usable),
        number("/proc/self/limits", "Max data size").map(usable),
    ];
    for line in read("/proc/self/cgroup").lines() {
        let (mount, group, file) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("", group, "memory.max"),
            [_, "memory", group] => ("/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        // A container may see its own group at the root of the mount.
        for group in Path::new(group).ancestors() {
            limits.push(number(
                &format!("/sys/fs/cgroup{mount}{}", group.join(file).display()),
                "",
            ));
        }
    }
    limits.into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::least_limit;

    #[test]
    fn least_limit_of_any_source_applies() {
        for (file, content, expected) in [
            ("/sys/fs/cgroup/a/b/memory.max", "max\n", 8192),
            ("/sys/fs/cgroup/a/memory.max", "100\n", 100),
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
            assert_eq!(least_limit(&read), Some(expected), "{file}");
        }
    }
}
