//! Keeps the key commands from separating a map of the library from its *descriptor*, the key `.m/NAME` that holds its types.

use bytes::Bytes;
use flotilla::{descriptor_key_of, is_descriptor, may_replace_descriptor};

use super::out::note;
use super::record::Record;
use super::store::{Kind, Store, Visit};
use crate::failure::Failure;
use crate::text::escaped;

pub(super) fn is_descriptor_key(store: &dyn Store, key: &[u8]) -> bool {
    store.kind() == Kind::Etcd && descriptor_key_of(key) == Some(key)
}

/// Refuses a write that gives a map other types. `former` is the value that the write replaces, if that is not the stored one.
pub(super) fn check_put(
    store: &dyn Store,
    record: &Record,
    former: Option<Bytes>,
) -> Result<(), Failure> {
    if !is_descriptor_key(store, &record.key) {
        return Ok(());
    }
    let stored = store.get(&record.key)?.map(|stored| stored.value);
    let mut replaced = former.into_iter().chain(stored);
    match replaced.find(|former| !may_replace_descriptor(former, &record.value)) {
        None => Ok(()),
        Some(former) => Err(Failure::Failed(format!(
            "{key} holds the types of a map as \"{}\", so its rows would be misread as \"{}\"; use another name, or first delete the map \
             with `flotilla del --prefix {key}/` and `flotilla del {key}`",
            escaped(&former),
            escaped(&record.value),
            key = escaped(&record.key),
        ))),
    }
}

/// Refuses to delete the descriptor of a map that has rows. A prefix that includes a descriptor includes its rows too.
pub(super) fn check_delete(store: &dyn Store, key: &Bytes) -> Result<(), Failure> {
    if !is_descriptor_key(store, key) || !store.get(key)?.is_some_and(|it| is_descriptor(&it.value))
    {
        return Ok(());
    }
    store.scan(&[key, &b"/"[..]].concat().into(), &mut |_| {
        Err(Failure::Failed(format!(
            "{key} holds the types of a map that has rows; first delete those with `flotilla del --prefix {key}/`",
            key = escaped(key)
        )))
    })
}

/// Visits the descriptor, if a prefix selects rows of a map without it.
pub(super) fn export_descriptor(
    store: &dyn Store,
    prefix: &Bytes,
    visit: Visit<'_>,
) -> Result<(), Failure> {
    let key = descriptor_key_of(prefix).filter(|key| key.len() < prefix.len());
    let Some(key) = key.filter(|_| store.kind() == Kind::Etcd) else {
        return Ok(());
    };
    match store.get(&prefix.slice_ref(key)) {
        Ok(found) => (found.filter(|it| is_descriptor(&it.value))).map_or(Ok(()), visit),
        // A role may grant only the rows.
        Err(failure) => {
            let (key, reason) = (escaped(key), failure.text());
            note(&format!(
                "warning: the export lacks {key}, which holds the map's types: {reason}"
            ));
            Ok(())
        }
    }
}
