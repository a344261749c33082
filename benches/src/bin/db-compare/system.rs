//! The kernel's counters for this process and its files.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use benches::compare::{Failure, processor_time};

/// The number after `label` in a file of `/proc/self`.
fn counter(file: &str, label: &str) -> Result<u64, Failure> {
    let text = std::fs::read_to_string(Path::new("/proc/self").join(file))?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label));
    let number = rest.and_then(|rest| rest.split_whitespace().next());
    Ok(number
        .ok_or(format!("/proc/self/{file} has no {label}"))?
        .parse()?)
}

/// The bytes that all threads have passed to write calls.
pub(crate) fn bytes_written() -> Result<u64, Failure> {
    counter("io", "wchar:")
}

/// The peak of resident memory, including mapped files.
pub(crate) fn resident_bytes_max() -> Result<u64, Failure> {
    Ok(counter("status", "VmHWM:")? << 10)
}

/// Waits until background work has ended, which means that the process uses less than 3 % of a processor.
pub(crate) fn wait_until_idle() {
    const WINDOW: Duration = Duration::from_millis(200);
    for _ in 0..300 {
        let before = processor_time();
        std::thread::sleep(WINDOW);
        if processor_time() - before < 0.03 * WINDOW.as_nanos() as f64 {
            return;
        }
    }
    eprintln!("warning: background work continues after a minute, and distorts the next figures");
}

/// The bytes of the allocated blocks under a directory. A sparse file is longer than the space that it takes.
pub(crate) fn bytes_in(dir: &Path) -> Result<u64, Failure> {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        sum += match entry.metadata() {
            Ok(found) if found.is_dir() => bytes_in(&entry.path())?,
            Ok(found) => found.blocks() * 512,
            // A merge has removed the file.
            Err(error) if error.kind() == ErrorKind::NotFound => 0,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(sum)
}

fn for_each_file(dir: &Path, act: &dyn Fn(File) -> std::io::Result<()>) -> Result<(), Failure> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            for_each_file(&path, act)?;
        } else {
            act(File::open(path)?)?;
        }
    }
    Ok(())
}

/// Reads the files of a closed database into the page cache. Some kernels drop idle pages.
pub(crate) fn warm(dir: &Path) -> Result<(), Failure> {
    for_each_file(dir, &|mut file| {
        std::io::copy(&mut file, &mut std::io::sink()).map(drop)
    })
}

/// Drops the files of an idle database from the page cache.
pub(crate) fn evict(dir: &Path) -> Result<(), Failure> {
    for_each_file(dir, &|file| {
        file.sync_data()?;
        Ok(rustix::fs::fadvise(
            file,
            0,
            None,
            rustix::fs::Advice::DontNeed,
        )?)
    })
}
