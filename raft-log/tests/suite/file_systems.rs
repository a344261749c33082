//! The simulated file system and the disk side by side: a store that passes its crash tests on the first must run on the second,
//! and what runs on the second must be possible on the first.
#![expect(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use raft_log::vfs::{ClosingFs, OpenMode, RealFs, SimFs, Vfs};

/// A file system, and the directory in it in which everything happens.
struct Place<'a> {
    fs: &'a dyn Vfs,
    root: PathBuf,
}

impl Place<'_> {
    fn at(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn make(&self, name: &str) -> io::Result<()> {
        let file = self.fs.open(&self.at(name), OpenMode::CreateNew)?;
        file.write_all_at(name.as_bytes(), 0)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.fs.rename(&self.at(from), &self.at(to))
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<()> {
        self.fs.open(&self.at(name), mode).map(drop)
    }

    /// Everything below a directory, files with their content.
    fn tree(&self, dir: &Path, found: &mut Vec<(PathBuf, Vec<u8>)>) {
        for name in self.fs.list(dir).unwrap() {
            let path = dir.join(name);
            let short = path.strip_prefix(&self.root).unwrap().to_owned();
            match self.fs.open(&path, OpenMode::Read) {
                Ok(file) => {
                    let mut content = vec![0; file.len().unwrap() as usize];
                    file.read_exact_at(&mut content, 0).unwrap();
                    found.push((short, content));
                }
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::IsADirectory, "{error}");
                    found.push((short, Vec::new()));
                    self.tree(&path, found);
                }
            }
        }
    }
}

type Step = fn(&Place<'_>) -> io::Result<()>;

/// Each begins with `full/a`, `full/deep/b`, `empty`, `none/` and a file `file`, of which `none/` is not there.
const STEPS: &[(&str, Step)] = &[
    ("file over a file", |p| p.rename("file", "full/a")),
    ("file over itself", |p| p.rename("file", "file")),
    ("file over an empty directory", |p| {
        p.rename("file", "empty")
    }),
    ("file over a directory with files", |p| {
        p.rename("file", "full")
    }),
    ("file over the directory that holds it", |p| {
        p.rename("full/a", "full")
    }),
    ("file into a directory that is missing", |p| {
        p.rename("file", "none/file")
    }),
    ("file below a file", |p| p.rename("full/a", "file/a")),
    ("missing file", |p| p.rename("none", "file")),
    ("directory to a new name", |p| p.rename("full", "new")),
    ("directory into another", |p| p.rename("full", "empty/full")),
    ("directory over itself", |p| p.rename("full", "full")),
    ("directory over a file", |p| p.rename("full", "file")),
    ("directory over an empty one", |p| p.rename("full", "empty")),
    ("directory over one with files", |p| {
        p.rename("empty", "full")
    }),
    ("directory into itself", |p| p.rename("full", "full/below")),
    ("directory deep into itself", |p| {
        p.rename("full", "full/deep/below")
    }),
    ("directory over the one that holds it", |p| {
        p.rename("full/deep", "full")
    }),
    ("name by way of a parent", |p| {
        p.rename("full/../file", "full/deep/../c")
    }),
    ("new file", |p| p.make("full/new")),
    ("new file that is there", |p| p.make("full/a")),
    ("new file in the place of a directory", |p| p.make("empty")),
    ("new file in a missing directory", |p| p.make("none/a")),
    ("new file below a file", |p| p.make("file/a")),
    ("name of 255 bytes", |p| p.make(&"n".repeat(255))),
    ("name of 256 bytes", |p| p.make(&"n".repeat(256))),
    ("name with a zero byte", |p| p.make("a\0b")),
    ("directory read as a file", |p| {
        p.open("full", OpenMode::Read)
    }),
    ("directory written as a file", |p| {
        p.open("full", OpenMode::ReadWrite)
    }),
    ("file read below a file", |p| {
        p.open("file/a", OpenMode::Read)
    }),
    ("removed file", |p| p.fs.remove(&p.at("full/a"))),
    ("removed directory", |p| p.fs.remove(&p.at("empty"))),
    ("removed file that is missing", |p| {
        p.fs.remove(&p.at("none"))
    }),
    ("directories", |p| p.fs.create_dir_all(&p.at("none/x/y"))),
    ("directories that are there", |p| {
        p.fs.create_dir_all(&p.at("full/deep"))
    }),
    ("directories by way of a parent", |p| {
        p.fs.create_dir_all(&p.at("none/../x"))
    }),
    ("directory in the place of a file", |p| {
        p.fs.create_dir_all(&p.at("file"))
    }),
    ("directory below a file", |p| {
        p.fs.create_dir_all(&p.at("file/x"))
    }),
    ("list of a file", |p| p.fs.list(&p.at("file")).map(drop)),
    ("list of nothing", |p| p.fs.list(&p.at("none")).map(drop)),
    ("sync of a directory", |p| p.fs.sync_dir(&p.at("full"))),
    ("sync of a file as a directory", |p| {
        p.fs.sync_dir(&p.at("file"))
    }),
    ("sync of a missing directory", |p| {
        p.fs.sync_dir(&p.at("none"))
    }),
    ("lock on a new file", |p| p.fs.lock(&p.at("new")).map(drop)),
    ("lock on a directory", |p| {
        p.fs.lock(&p.at("full")).map(drop)
    }),
    ("lock in a missing directory", |p| {
        p.fs.lock(&p.at("none/new")).map(drop)
    }),
    ("second lock", |p| {
        let _first = p.fs.lock(&p.at("new"))?;
        p.fs.lock(&p.at("new")).map(drop)
    }),
    ("write to a file that is open for reading", |p| {
        p.fs.open(&p.at("file"), OpenMode::Read)?
            .write_all_at(b"x", 0)
    }),
    ("write of nothing behind the end", |p| {
        p.fs.open(&p.at("file"), OpenMode::ReadWrite)?
            .write_all_at(b"", 100)
    }),
    ("write behind the end", |p| {
        p.fs.open(&p.at("file"), OpenMode::ReadWrite)?
            .write_all_at(b"x", 100)
    }),
    ("file cut, and made longer again", |p| {
        let file = p.fs.open(&p.at("file"), OpenMode::ReadWrite)?;
        file.set_len(2)?;
        file.set_len(6)
    }),
    ("read behind the end", |p| {
        let file = p.fs.open(&p.at("file"), OpenMode::Read)?;
        file.read_exact_at(&mut [0; 2], 3)
    }),
    ("write to a file that got another name", |p| {
        let file = p.fs.open(&p.at("file"), OpenMode::ReadWrite)?;
        p.rename("file", "full/a")?;
        file.write_all_at(b"X", 1)
    }),
    ("write to a file that was replaced", |p| {
        let file = p.fs.open(&p.at("full/a"), OpenMode::ReadWrite)?;
        p.rename("file", "full/a")?;
        file.write_all_at(b"X", 1)?;
        file.sync_data()
    }),
    (
        "file in a directory that was moved while it was open",
        |p| {
            let file = p.fs.open(&p.at("full/a"), OpenMode::ReadWrite)?;
            p.rename("full", "new")?;
            file.write_all_at(b"X", 1)
        },
    ),
];

/// What a caller can tell apart; for the rest a refusal is a refusal.
fn seen(outcome: io::Result<()>) -> Result<(), Option<ErrorKind>> {
    use ErrorKind::{
        AlreadyExists, DirectoryNotEmpty, InvalidFilename, InvalidInput, IsADirectory,
        NotADirectory, NotFound, UnexpectedEof, WouldBlock,
    };
    let told = [
        AlreadyExists,
        DirectoryNotEmpty,
        InvalidFilename,
        InvalidInput,
        IsADirectory,
        NotADirectory,
        NotFound,
        UnexpectedEof,
        WouldBlock,
    ];
    outcome.map_err(|error| Some(error.kind()).filter(|kind| told.contains(kind)))
}

#[test]
fn each_operation_does_the_same_simulated_and_on_the_disk() {
    let mut differences = Vec::new();
    let differs_on_windows = [
        "directory over a file",
        "directory over an empty one",
        "directories by way of a parent",
        "sync of a file as a directory",
        "write to a file that was replaced",
    ];
    for (what, step) in STEPS {
        if cfg!(windows) && differs_on_windows.contains(what) {
            continue;
        }
        let (sim, disk, dir) = (SimFs::new(1), RealFs::new(), tempfile::tempdir().unwrap());
        let places = [
            Place {
                fs: &sim,
                root: PathBuf::from("/here"),
            },
            Place {
                fs: &disk,
                root: dir.path().join("here"),
            },
        ];
        let [simulated, real] = places.map(|place| {
            for dir in ["full/deep", "empty"] {
                place.fs.create_dir_all(&place.at(dir)).unwrap();
            }
            for file in ["full/a", "full/deep/b", "file"] {
                place.make(file).unwrap();
            }
            // Windows names fewer kinds of refusals.
            let outcome = seen(step(&place)).map_err(|kind| kind.filter(|_| cfg!(unix)));
            let mut tree = Vec::new();
            place.tree(&place.root, &mut tree);
            (outcome, tree)
        });
        if simulated != real {
            differences.push(format!(
                "{what}: simulated {simulated:?}, on the disk {real:?}"
            ));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn windows_rules_refuse_to_touch_open_files_unless_a_rename_closes_them() {
    let (fs, path) = (SimFs::new(1), Path::new);
    fs.set_windows_rules(true);
    fs.create_dir_all(path("/d")).unwrap();
    fs.write_file("/other", b"other").unwrap();
    let closing = ClosingFs::new(fs.shared());
    let file = closing.open(path("/d/a"), OpenMode::CreateNew).unwrap();
    let refusals = [
        fs.remove(path("/d/a")),
        fs.rename(path("/d/a"), path("/d/b")),
        fs.rename(path("/other"), path("/d/a")),
        fs.rename(path("/d"), path("/e")),
        closing.rename(path("/d/a"), path("/missing/b")),
    ];
    let mut kinds = [ErrorKind::ResourceBusy; 5];
    kinds[4] = ErrorKind::NotFound;
    assert_eq!(refusals.map(|refused| refused.unwrap_err().kind()), kinds);
    closing.rename(path("/d/a"), path("/d/b")).unwrap();
    closing.rename(path("/d"), path("/e")).unwrap();
    file.write_all_at(b"moved", 0).unwrap();
    assert_eq!(fs.read_file("/e/b").unwrap(), b"moved");
    closing.rename(path("/other"), path("/e/b")).unwrap();
    assert!(file.write_all_at(b"lost", 0).is_err());
    assert_eq!(fs.read_file("/e/b").unwrap(), b"other");
}
