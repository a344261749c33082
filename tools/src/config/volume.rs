//! Finds the data on a volume. A restore and the systemd unit use the volume itself, and the image uses `flotilla.data` in it.
//!
//! A server must not start empty in one of the two while the other has data.

use std::path::Path;

use super::layers::{Origin, Settings};

const NESTED: &str = "flotilla.data";

/// Other databases have a file `IDENTITY` too.
fn has_data(dir: &Path) -> bool {
    let has = |name: &str| dir.join(name).exists();
    has("RESTORING") || has("IDENTITY") && (has("log") || has("PEERS"))
}

/// Refuses a data directory that has no data itself, but holds one that has.
pub(crate) fn refuse_outer_directory(dir: &Path) -> Result<(), String> {
    let nested = dir.join(NESTED);
    if has_data(dir) {
        return Ok(());
    }
    if let Err(error) = nested.join("IDENTITY").try_exists()
        && nested.is_dir()
    {
        return Err(format!(
            "--data-dir: {} has no data, and {} cannot be read: {error}; correct its permissions, or move it away",
            dir.display(),
            nested.display()
        ));
    }
    if has_data(&nested) {
        return Err(format!(
            "--data-dir: {} has no data, but {} has; name that directory, or move it away",
            dir.display(),
            nested.display()
        ));
    }
    Ok(())
}

/// Refuses to create the default directory beside a default one of etcd, which etcd would serve with the same command line.
pub(crate) fn refuse_beside_etcd(settings: &Settings, working_dir: &Path) -> Result<(), String> {
    let own = settings.get("data-dir");
    if own.origin != Origin::Default || has_data(&working_dir.join(&own.value)) {
        return Ok(());
    }
    let names = [settings.get("name").value.as_str(), "default"];
    let mut dirs = names.iter().map(|name| format!("{name}.etcd"));
    match dirs.find(|dir| working_dir.join(dir).join("member").is_dir()) {
        Some(dir) => Err(format!(
            "{dir} is a data directory of etcd, on which Flotilla cannot run; import it as \"Moving from etcd\" in \
             docs/manual/migrate.md describes, or set --data-dir to start without etcd's keys and users"
        )),
        None => Ok(()),
    }
}

/// Makes the working directory the default data directory if it has data, and refuses settings that would pass over data.
pub(super) fn locate(settings: &mut Settings) -> Result<(), String> {
    let setting = settings.get("data-dir");
    let dir = Path::new(&setting.value);
    if setting.origin == Origin::Default
        && has_data(Path::new("."))
        && settings.get("dev").value != "true"
    {
        if has_data(dir) {
            return Err(format!(
                "both the working directory and {NESTED} in it hold a member's data; choose one with --data-dir or FLOTILLA_DATA_DIR"
            ));
        }
        settings.set("data-dir", ".".to_owned(), &Origin::Default);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn unreadable_inner_directory_does_not_count_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        let inner = tempfile::Builder::new()
            .prefix(super::NESTED)
            .rand_bytes(0)
            .tempdir_in(&dir)
            .unwrap();
        super::refuse_outer_directory(dir.path()).unwrap();
        // A loop fails for root too.
        std::os::unix::fs::symlink("IDENTITY", inner.path().join("IDENTITY")).unwrap();
        let refusal = super::refuse_outer_directory(dir.path()).unwrap_err();
        assert!(refusal.contains("cannot be read"), "{refusal}");
    }
}
