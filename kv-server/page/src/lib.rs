//! The page that every server shows to browsers, as files in the binary.
//!
//! The sources are what is served: plain modules in the folder of this package, which `tsc` checks in CI and nothing builds. Files of
//! others are in `others`, with their licences. A front end answers with [`find`] and [`HEADERS`]; this package knows no server.
//!
//! This crate is an internal part of Flotilla: its interface may change in any release.

/// A file of the page.
#[derive(Debug, PartialEq, Eq)]
pub struct File {
    /// Its path below the page's address.
    pub path: &'static str,
    /// Its content type.
    pub kind: &'static str,
    /// Its content.
    pub content: &'static [u8],
}

/// The headers of each file. A script or a style that is not one of these files does not run, whatever a key or a value holds; no
/// other site may show the page in a frame, and none is told where a visitor came from.
pub const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    // The files of two versions do not fit together.
    ("cache-control", "no-store"),
];

const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

macro_rules! files {
    ($($path:literal $kind:expr,)*) => {
        &[$(File { path: $path, kind: $kind, content: include_bytes!(concat!("../", $path)) }),*]
    };
}

/// All files.
pub const FILES: &[File] = files! {
    "index.html" "text/html; charset=utf-8",
    "icon.svg" "image/svg+xml",
    "flotilla.css" STYLE,
    "pages.css" STYLE,
    "bytes.js" SCRIPT,
    "changes.js" SCRIPT,
    "disk.js" SCRIPT,
    "format.js" SCRIPT,
    "frame.js" SCRIPT,
    "gateway.js" SCRIPT,
    "history.js" SCRIPT,
    "key-address.js" SCRIPT,
    "key-list.js" SCRIPT,
    "keys.js" SCRIPT,
    "keyspaces.js" SCRIPT,
    "leases.js" SCRIPT,
    "main.js" SCRIPT,
    "overview.js" SCRIPT,
    "parts.js" SCRIPT,
    "plot.js" SCRIPT,
    "ranges.js" SCRIPT,
    "requests.js" SCRIPT,
    "services.js" SCRIPT,
    "settings.js" SCRIPT,
    "sql.js" SCRIPT,
    "state.js" SCRIPT,
    "value.js" SCRIPT,
    "watch.js" SCRIPT,
    "others/preact.js" SCRIPT,
    "others/uplot.js" SCRIPT,
    "others/uplot.css" STYLE,
};

/// The drawing of a cluster, which the pages below have besides.
pub(crate) const CLUSTER: &[File] = files! {
    "cluster.css" STYLE,
    "logs.js" SCRIPT,
    "stage.js" SCRIPT,
};

/// The page of `flotilla demo`.
pub(crate) const DEMO: &[File] = files! {
    "demo.html" "text/html; charset=utf-8",
    "demo.css" STYLE,
    "demo.js" SCRIPT,
    "demo-bank.js" SCRIPT,
    "demo-clients.js" SCRIPT,
    "demo-lesson.js" SCRIPT,
};

/// The page of `flotilla sim`.
pub(crate) const REPLAY: &[File] = files! {
    "replay.html" "text/html; charset=utf-8",
    "replay.css" STYLE,
    "replay.js" SCRIPT,
    "address.js" SCRIPT,
    "film.js" SCRIPT,
    "timeline.js" SCRIPT,
    "what-if.js" SCRIPT,
};

/// As [`find`], at the address of a demo.
#[must_use]
pub fn find_for_demo(path: &str) -> Option<&'static File> {
    find_beside(DEMO, path)
}

/// As [`find`], at the address of a replay.
#[must_use]
pub fn find_for_replay(path: &str) -> Option<&'static File> {
    find_beside(REPLAY, path)
}

/// The first of a page's own files is the page itself.
fn find_beside(own: &'static [File], path: &str) -> Option<&'static File> {
    if path.is_empty() {
        return own.first();
    }
    let mut files = own.iter().chain(CLUSTER).chain(FILES);
    files.find(|file| file.path == path)
}

/// The file at a path below the page's address; the empty path is the page itself.
#[must_use]
pub fn find(path: &str) -> Option<&'static File> {
    let path = if path.is_empty() { "index.html" } else { path };
    FILES.iter().find(|file| file.path == path)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// The scripts and styles of a folder, by their paths below the page's address.
    fn sources(folder: &str) -> Vec<String> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
        let names = root
            .read_dir()
            .unwrap()
            .map(|entry| entry.unwrap().file_name());
        let names = names.map(|name| format!("{folder}{}", name.to_str().unwrap()));
        let served = |name: &String| {
            [".js", ".css", ".svg", ".html"]
                .iter()
                .any(|end| name.ends_with(end))
        };
        names.filter(served).collect()
    }

    #[test]
    fn every_source_is_served_and_small_enough() {
        let mut all = [sources(""), sources("others/")].concat();
        all.sort();
        let served = [FILES, CLUSTER, DEMO, REPLAY].into_iter().flatten();
        let mut served: Vec<_> = served.map(|file| file.path.to_owned()).collect();
        served.sort();
        assert_eq!(served, all);
        let ours = FILES
            .iter()
            .filter(|file| !file.path.starts_with("others/"));
        let bytes: usize = ours.map(|file| file.content.len()).sum();
        assert!(
            bytes < 130_000,
            "{bytes} bytes are too many without a build step"
        );
    }

    #[test]
    fn paths_outside_of_the_page_find_nothing() {
        assert_eq!(find("").unwrap().path, "index.html");
        for path in [
            "/",
            "../Cargo.toml",
            "others/",
            "others/LICENSE-htm",
            "tsconfig.json",
            "Main.js",
        ] {
            assert_eq!(find(path), None, "{path}");
        }
    }

    /// A page of another site would hear of each visit.
    #[test]
    fn own_files_name_no_other_site() {
        let all = [FILES, CLUSTER, DEMO, REPLAY].into_iter().flatten();
        for file in all.filter(|file| !file.path.starts_with("others/")) {
            let text = std::str::from_utf8(file.content).unwrap();
            let text = text.replace("http://www.w3.org/2000/svg", "");
            assert!(
                !text.contains("//www.") && !text.contains("https://"),
                "{}",
                file.path
            );
        }
    }
}
