//! `flotilla ranges backup` and `restore`: the settings and keys of a ranged keyspace as of one moment, in a file.
//!
//! Both are clients. A backup reads page after page at one timestamp, so it has to end within the keyspace's history. A restore uses the
//! administration service, which keeps the keyspace closed until it is complete.
//! The backup of a SQL database has its name too, and the end of its restore makes the keyspace a database.
//! `docs/internals/format.md` has the file.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};
use std::path::Path;

use bytes::Bytes;
use flotilla_client::Client;
use flotilla_ranges::pb;
use pb::operation::Op;
use pb::restore_request::Step;
use prost::Message;

use super::admin::Admin;
use super::ask::{DATABASE_PREFIX, ServerArgs, refused};
use crate::failure::{Failure, print};
use crate::output::Output;

const HEADER: &[u8; 8] = b"FLOTRNG\x01";
/// The header of the backup of a SQL database. Older versions refuse it, because they would restore a plain keyspace.
const DATABASE_HEADER: &[u8; 8] = b"FLOTRNG\x02";
/// Keys of a page, and of a transaction that restores them.
const PAGE_KEYS: u32 = 5_000;
/// Bytes of such a transaction, unless one pair has more.
const RESTORED_BYTES: usize = 1 << 20;
/// A page may end with a row of 8 MiB.
const FRAME_BYTES_MAX: u32 = 12 << 20;

/// Frames of a file. The checksum of each covers all before it too, so none can be missing or out of place.
struct Frames<F> {
    file: F,
    sum: crc32fast::Hasher,
    offset: usize,
}

impl<F> Frames<F> {
    fn new(file: F) -> Self {
        Self {
            file,
            sum: crc32fast::Hasher::new(),
            offset: HEADER.len(),
        }
    }

    fn checksum(&mut self, length: [u8; 4], content: &[u8]) -> [u8; 4] {
        self.sum.update(&length);
        self.sum.update(content);
        self.sum.clone().finalize().to_le_bytes()
    }
}

impl<F: Write> Frames<F> {
    fn write(&mut self, message: &impl Message) -> io::Result<()> {
        let content = message.encode_to_vec();
        let length = u32::try_from(content.len())
            .expect("an answer is short")
            .to_le_bytes();
        let checksum = self.checksum(length, &content);
        self.file
            .write_all(&[&length[..], &content, &checksum].concat())
    }
}

impl<F: Read> Frames<F> {
    /// Returns the settings of the keyspace, and its SQL name if it is a database.
    fn open(file: F) -> io::Result<(Self, pb::CreateRequest, Option<String>)> {
        let mut frames = Self::new(file);
        let header = frames.bytes(HEADER.len())?;
        let is_database = header == DATABASE_HEADER[..];
        if header != HEADER[..] && !is_database {
            return Err(frames.damaged(
                "the file is not a backup of a ranged keyspace, or a newer version wrote it",
            ));
        }
        let settings = frames.read()?;
        let database = is_database.then(|| frames.read::<pb::Database>());
        let database = database.transpose()?.map(|database| database.name);
        Ok((frames, settings, database))
    }

    fn damaged(&self, how: &str) -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{how}, at offset {}", self.offset),
        )
    }

    fn bytes(&mut self, count: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; count];
        match self.file.read_exact(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged("the backup is truncated"))
            }
            read => read.map(|()| bytes.into()),
        }
    }

    fn read<M: Message + Default>(&mut self) -> io::Result<M> {
        let length = bytes::Buf::get_u32_le(&mut self.bytes(4)?);
        if length > FRAME_BYTES_MAX {
            return Err(self.damaged("invalid frame length"));
        }
        let content = self.bytes(length as usize)?;
        if self.bytes(4)? != self.checksum(length.to_le_bytes(), &content)[..] {
            return Err(self.damaged("checksum mismatch"));
        }
        let message = M::decode(content).map_err(|_| self.damaged("a frame cannot be decoded"))?;
        self.offset += 8 + length as usize;
        Ok(message)
    }

    /// None at the end, which is a page without keys.
    fn page(&mut self) -> io::Result<Option<Vec<pb::KeyValue>>> {
        Ok(Some(self.read::<pb::Found>()?.pairs).filter(|pairs| !pairs.is_empty()))
    }
}

/// Reads a whole backup.
fn verify(file: impl Read) -> io::Result<()> {
    let (mut frames, ..) = Frames::open(file)?;
    while frames.page()?.is_some() {}
    Ok(())
}

/// Verifies a whole backup. Returns the name of its keyspace and the number of its keys.
pub(crate) fn summarize_backup(file: impl Read) -> io::Result<(String, usize)> {
    let (mut frames, settings, database) = Frames::open(file)?;
    let mut keys = 0;
    while let Some(pairs) = frames.page()? {
        keys += pairs.len();
    }
    let name = database.map_or(settings.name, |name| format!("{DATABASE_PREFIX}{name}"));
    Ok((name, keys))
}

async fn execute(
    client: &Client,
    name: &str,
    at: u64,
    all: Vec<Op>,
) -> Result<pb::ExecuteResponse, Failure> {
    let request = pb::ExecuteRequest {
        keyspace: name.to_owned(),
        at,
        operations: all
            .into_iter()
            .map(|op| pb::Operation { op: Some(op) })
            .collect(),
        ..pb::ExecuteRequest::default()
    };
    client.execute(request).await.map_err(refused)
}

/// A page, and the timestamp as of which it was read.
async fn scan(
    client: &Client,
    name: &str,
    at: u64,
    start: Bytes,
) -> Result<(pb::Found, u64), Failure> {
    let (end, limit) = (Bytes::new(), PAGE_KEYS);
    let mut answer = execute(
        client,
        name,
        at,
        vec![Op::Scan(pb::Scan { start, end, limit })],
    )
    .await?;
    match answer.results.pop().and_then(|result| result.is) {
        Some(pb::result::Is::Found(found)) => Ok((found, answer.timestamp)),
        _ => Err(Failure::Failed(
            "the response to a scan has no scan result".to_owned(),
        )),
    }
}

pub(super) fn save(server: &ServerArgs, name: &str, path: &Path) -> Result<(), Failure> {
    let written = |error| Failure::failed(format!("writing {}", path.display()), error);
    let output = Output::open(path).map_err(written)?;
    let saved = server.connected_to_admin(async |client: Client, mut admin: Admin| {
        let wanted = name.strip_prefix(DATABASE_PREFIX);
        let name = &match wanted {
            Some(wanted) => admin.keyspace_of(wanted).await?,
            None => name.to_owned(),
        };
        let (mut page, at) = scan(&client, name, 0, Bytes::new()).await?;
        // A keyspace that can be read does not become a database any more.
        let mut databases = admin.databases().await?.into_iter();
        let database = databases.find(|one| one.keyspace == *name);
        if wanted.is_some() && wanted != database.as_ref().map(|one| one.name.as_str()) {
            return Err(Failure::Failed("the database has been dropped".to_owned()));
        }
        let keyspace = name.to_owned();
        let mut listed = client
            .list(pb::ListRequest { keyspace })
            .await
            .map_err(refused)?;
        let (mut frames, mut keys) = (Frames::new(&output.file), 0);
        let header = database.as_ref().map_or(HEADER, |_| DATABASE_HEADER);
        frames.file.write_all(header).map_err(written)?;
        frames
            .write(
                &listed
                    .keyspaces
                    .pop()
                    .unwrap_or_default()
                    .into_create_request(),
            )
            .map_err(written)?;
        if let Some(database) = &database {
            frames.write(database).map_err(written)?;
        }
        loop {
            keys += page.pairs.len();
            if !page.pairs.is_empty() {
                frames.write(&page).map_err(written)?;
            }
            if page.next.is_empty() {
                frames.write(&pb::Found::default()).map_err(written)?;
                if !output.is_stream() {
                    output.file.sync_all().map_err(written)?;
                }
                if let Err(error) = client.report_backup(name).await {
                    let text = "the alert backup-old does not count this backup";
                    // The backup is complete even if standard error is closed.
                    let _ = writeln!(io::stderr(), "warning: {text}: {error}");
                }
                return Ok((keys, at));
            }
            (page, _) = scan(&client, name, at, page.next).await?;
        }
    });
    let is_stream = output.is_stream();
    match &saved {
        Ok(_) => output.finish().map_err(written)?,
        Err(_) => output.discard(),
    }
    let (keys, at) = saved?;
    match server.json {
        // The backup may have gone to standard output.
        _ if is_stream => Ok(()),
        true => print(&format!(
            "{}\n",
            serde_json::json!({"keys": keys, "timestamp": at.to_string()})
        )),
        false => print(&format!(
            "saved {keys} keys as of {at} to {}\n",
            path.display()
        )),
    }
}

pub(super) fn restore(server: &ServerArgs, name: &str, path: &Path) -> Result<(), Failure> {
    let unread = |error| Failure::of_file(path, &error);
    let mut file = BufReader::new(File::open(path).map_err(unread)?);
    // Nothing of a damaged backup is restored.
    verify(&mut file)
        .and_then(|()| file.rewind())
        .map_err(unread)?;
    let (mut frames, settings, saved_database) = Frames::open(file).map_err(unread)?;
    let (keyspace, database) = target(name, saved_database)?;
    let settings = pb::CreateRequest {
        name: keyspace.clone(),
        ..settings
    };
    let keys = server.connected_to_admin(async |client: Client, mut admin: Admin| {
        let restore = match &database {
            Some(database) => Some(begin_database(&mut admin, settings, database).await?),
            None => begin_restore(&client, &mut admin, settings).await?,
        };
        let in_part = |failure: Failure| {
            failure.map(|text| match restore {
                Some(_) => {
                    format!("{text}; {name:?} refuses requests until you run the restore again")
                }
                None => {
                    format!("{text}; {name:?} is only partly restored: restore under another name")
                }
            })
        };
        let keys_of = |restore, puts| pb::RestoreKeys {
            keyspace: keyspace.clone(),
            restore,
            puts,
            database: String::new(),
        };
        let mut keys = 0;
        while let Some(pairs) = frames.page().map_err(unread).map_err(in_part)? {
            keys += pairs.len();
            for puts in transactions(pairs) {
                let written = match restore {
                    Some(restore) => {
                        let filled = admin.restore(Step::Fill(keys_of(restore, puts))).await;
                        filled.map(drop).map_err(|status| admin.failed(&status))
                    }
                    None => {
                        let puts = puts.into_iter().map(Op::Put).collect();
                        execute(&client, name, 0, puts).await.map(drop)
                    }
                };
                written.map_err(in_part)?;
            }
        }
        if let Some(restore) = restore {
            let finish = pb::RestoreKeys {
                database: database.clone().unwrap_or_default(),
                ..keys_of(restore, Vec::new())
            };
            let finished = admin.restore(Step::Finish(finish)).await;
            finished.map_err(|status| in_part(admin.failed(&status)))?;
        }
        Ok(keys)
    })?;
    print(&match server.json {
        true => format!("{}\n", serde_json::json!({"keys": keys})),
        false => format!("restored {keys} keys to {name}\n"),
    })
}

/// The keyspace that a restore creates, and its SQL name if the backup is that of a database.
fn target(name: &str, saved: Option<String>) -> Result<(String, Option<String>), Failure> {
    let Some(database) = name.strip_prefix(DATABASE_PREFIX) else {
        return Ok((name.to_owned(), saved));
    };
    if saved.is_none() {
        let text = format!(
            "the file is not the backup of a SQL database; use a name without {DATABASE_PREFIX:?}"
        );
        return Err(Failure::Failed(text));
    }
    if database.is_empty() || database.len() > 63 || database.contains('/') {
        let text = "the name of a database must have 1 to 63 bytes, and no \"/\"";
        return Err(Failure::Usage(text.to_owned()));
    }
    let keyspace = flotilla_node::restored_name::of_database(database);
    Ok((keyspace, Some(database.to_owned())))
}

/// Creates the keyspace of a database, and returns the id of its restore.
async fn begin_database(
    admin: &mut Admin,
    settings: pb::CreateRequest,
    database: &str,
) -> Result<u64, Failure> {
    let existing = admin.list_databases().await;
    let existing = existing.map_err(|status| admin.failed(&status))?;
    if existing.iter().any(|one| one.name == database) {
        return Err(Failure::Failed(format!(
            "the database {database:?} exists; drop it, or restore to \"{DATABASE_PREFIX}OTHER_NAME\""
        )));
    }
    let name = settings.name.clone();
    let begun = admin.restore(Step::Begin(settings)).await;
    match begun.map_err(|status| admin.failed(&status))? {
        begun if begun.restore != 0 => Ok(begun.restore),
        refused => Err(Failure::Failed(format!(
            "cannot restore a database into the keyspace {name:?}: {}",
            refused.obstacle
        ))),
    }
}

/// Creates the keyspace, and returns the id of its restore. Returns none if the cluster cannot keep the keyspace closed: the restore then
/// writes as an ordinary client, because it may be the only way to get the data back.
async fn begin_restore(
    client: &Client,
    admin: &mut Admin,
    settings: pb::CreateRequest,
) -> Result<Option<u64>, Failure> {
    // A closed standard error is no reason to stop a restore.
    let warn = |text: String| drop(writeln!(io::stderr(), "warning: {text}"));
    let name = settings.name.clone();
    let begun = admin.restore(Step::Begin(settings.clone())).await;
    let obstacle = match begun.map_err(|status| admin.failed(&status))? {
        begun if begun.restore != 0 => return Ok(Some(begun.restore)),
        refused => refused.obstacle,
    };
    client.create(settings).await.map_err(refused)?;
    let (first, _) = scan(client, &name, 0, Bytes::new()).await?;
    if !first.pairs.is_empty() {
        return Err(Failure::Failed(format!(
            "{name:?} already has keys; restore under another name"
        )));
    }
    warn(format!(
        "{name:?} serves clients while it is being restored, and does not refuse requests from before the backup: {obstacle}"
    ));
    Ok(None)
}

/// The puts of a page, which may be longer than a request.
fn transactions(pairs: Vec<pb::KeyValue>) -> Vec<Vec<pb::Put>> {
    let (mut all, mut bytes) = (Vec::<Vec<pb::Put>>::new(), 0);
    for pb::KeyValue { key, value } in pairs {
        let length = key.len() + value.len();
        let put = pb::Put { key, value };
        bytes += length;
        match all.last_mut() {
            Some(puts) if bytes <= RESTORED_BYTES => puts.push(put),
            _ => {
                all.push(vec![put]);
                bytes = length;
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_that_is_cut_or_has_any_bit_flipped_is_damaged() {
        for header in [HEADER, DATABASE_HEADER] {
            assert_damage_is_found(header);
        }
    }

    fn assert_damage_is_found(header: &[u8; 8]) {
        let mut frames = Frames::new(header.to_vec());
        let pairs = vec![pb::KeyValue {
            key: "k".into(),
            value: "v".into(),
        }];
        frames.write(&pb::CreateRequest::default()).unwrap();
        if header == DATABASE_HEADER {
            frames.write(&pb::Database::default()).unwrap();
        }
        frames
            .write(&pb::Found {
                pairs,
                ..pb::Found::default()
            })
            .unwrap();
        frames.write(&pb::Found::default()).unwrap();
        let whole = frames.file;
        verify(&whole[..]).unwrap();
        for bit in 0..8 * whole.len() {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            for wrong in [&flipped[..], &whole[..bit / 8]] {
                assert_eq!(
                    verify(wrong).unwrap_err().kind(),
                    io::ErrorKind::InvalidData
                );
            }
        }
    }
}
