//! The form of an archive: gzip of a tar with three files, as Consul's clients save and verify it.
//!
//! | file | what it is |
//! |---|---|
//! | `meta.json` | where the state stands, and its size |
//! | `state.bin` | the state, in a form of ours |
//! | `SHA256SUMS` | the hashes of both, as `sha256sum` writes them |

use std::io::{self, Read, Write};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use flotilla_keyspace::sha256::Sha256;
use serde::{Deserialize, Serialize};
use tar::{Archive, Builder, Header};

const META: &str = "meta.json";
const STATE: &str = "state.bin";
const SUMS: &str = "SHA256SUMS";
/// Bytes of a file that is read as a whole.
const SHORT_MAX: u64 = 1 << 20;
/// Bytes of the state at most: a small upload may unpack to any size.
const STATE_MAX: u64 = 256 << 30;
/// The one form that there is.
const FORMAT: &str = "flotilla 1";

/// Where a state stands. Most fields are those of Consul, whose clients show them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Meta {
    pub(crate) version: u32,
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) index: u64,
    pub(crate) term: u64,
    /// Bytes of the state.
    pub(crate) size: u64,
    /// Archives of Consul have none.
    pub(crate) format: String,
}

/// Hashes and counts what passes.
struct Counted<W> {
    inner: W,
    hash: Sha256,
    bytes: u64,
}

impl<W> Counted<W> {
    fn new(inner: W) -> Self {
        Self {
            inner,
            hash: Sha256::new(),
            bytes: 0,
        }
    }
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.hash.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

fn hex(hash: [u8; 32]) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes an archive. The state is written twice, and has to be the same both times: a tar begins with the size.
pub(crate) fn write(
    state: impl Fn(&mut dyn Write) -> io::Result<()>,
    index: u64,
    term: u64,
    out: impl Write,
) -> io::Result<()> {
    let mut counted = Counted::new(io::sink());
    state(&mut counted)?;
    let (size, hash) = (counted.bytes, hex(counted.hash.finalize()));
    let meta = Meta {
        version: 1,
        id: format!("{term}-{index}-flotilla"),
        index,
        term,
        size,
        format: FORMAT.to_owned(),
    };
    let meta = serde_json::to_vec(&meta).map_err(io::Error::other)?;
    let mut of_meta = Sha256::new();
    of_meta.update(&meta);
    let sums = format!("{}  {META}\n{hash}  {STATE}\n", hex(of_meta.finalize()));

    let mut tar = Builder::new(GzEncoder::new(out, Compression::fast()));
    tar.append(&header(META, meta.len() as u64)?, &meta[..])?;
    let padding = size.next_multiple_of(512) - size;
    let gzip = tar.get_mut();
    gzip.write_all(header(STATE, size)?.as_bytes())?;
    let mut again = Counted::new(&mut *gzip);
    state(&mut again)?;
    if again.bytes != size || hex(again.hash.finalize()) != hash {
        return Err(io::Error::other("the state changed while it was written"));
    }
    io::copy(&mut io::repeat(0).take(padding), gzip)?;
    tar.append(&header(SUMS, sums.len() as u64)?, sums.as_bytes())?;
    tar.into_inner()?.finish()?.flush()
}

fn header(name: &str, size: u64) -> io::Result<Header> {
    let mut header = Header::new_gnu();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_cksum();
    Ok(header)
}

fn wrong(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

fn short(file: impl Read, name: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(SHORT_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > SHORT_MAX {
        return Err(wrong(format!("{name} is longer than {SHORT_MAX} bytes")));
    }
    Ok(bytes)
}

/// Reads all of an archive, and compares both hashes. An upload that broke off, has further files or lacks one is wrong.
pub(crate) fn verify(file: impl Read) -> io::Result<Meta> {
    let mut gzip = GzDecoder::new(file);
    let (mut meta, mut sums) = (None, None);
    let mut found: Vec<(String, &str)> = Vec::new();
    for entry in Archive::new(&mut gzip).entries()? {
        let mut entry = entry?;
        let name = entry.path()?.to_string_lossy().into_owned();
        match name.as_str() {
            META if meta.is_none() => {
                let bytes = short(entry, META)?;
                let mut hash = Sha256::new();
                hash.update(&bytes);
                found.push((hex(hash.finalize()), META));
                let read = serde_json::from_slice::<Meta>(&bytes);
                meta =
                    Some(read.map_err(|error| wrong(format!("{META} cannot be read: {error}")))?);
            }
            STATE if !found.iter().any(|(_, name)| *name == STATE) => {
                if entry.size() > STATE_MAX {
                    return Err(wrong(format!("{STATE} is longer than {STATE_MAX} bytes")));
                }
                let mut counted = Counted::new(io::sink());
                io::copy(&mut entry, &mut counted)?;
                found.push((hex(counted.hash.finalize()), STATE));
            }
            SUMS if sums.is_none() => sums = Some(short(entry, SUMS)?),
            other => {
                return Err(wrong(format!(
                    "the archive has an unexpected file {other:?}"
                )));
            }
        }
    }
    // The checksum of the whole stands at its end.
    io::copy(&mut gzip, &mut io::sink())?;
    let meta = meta.ok_or_else(|| wrong(format!("the archive has no {META}")))?;
    let sums = sums.ok_or_else(|| wrong(format!("the archive has no {SUMS}")))?;
    let sums = String::from_utf8_lossy(&sums);
    for name in [META, STATE] {
        let found = found.iter().find(|(_, own)| *own == name);
        let (hash, _) = found.ok_or_else(|| wrong(format!("the archive has no {name}")))?;
        let mut lines = sums.lines().filter_map(|line| line.split_once("  "));
        if !lines.any(|(said, of)| of == name && said.eq_ignore_ascii_case(hash)) {
            return Err(wrong(format!(
                "the hash of {name} is not the one in {SUMS}"
            )));
        }
    }
    if meta.format != FORMAT {
        return Err(wrong(
            "the archive was not created by flotilla; to migrate keys from Consul, use `consul kv export` and `import`",
        ));
    }
    Ok(meta)
}

/// Reads the state of an archive that was verified.
pub(crate) fn read_state<T>(
    file: impl Read,
    read: impl FnOnce(&mut dyn Read) -> io::Result<T>,
) -> io::Result<T> {
    for entry in Archive::new(GzDecoder::new(file)).entries()? {
        let mut entry = entry?;
        if entry.path_bytes() == STATE.as_bytes() {
            return read(&mut entry);
        }
    }
    Err(wrong(format!("the archive has no {STATE}")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn archive(state: &[u8]) -> Vec<u8> {
        let mut file = Vec::new();
        write(|out| out.write_all(state), 7, 2, &mut file).unwrap();
        file
    }

    #[test]
    fn archive_is_read_as_it_was_written() {
        for size in [0, 1, 512, 70_000] {
            let state: Vec<u8> = (0..size).map(|n: u32| n as u8).collect();
            let file = archive(&state);
            let meta = verify(&file[..]).unwrap();
            assert_eq!((meta.index, meta.term, meta.size), (7, 2, u64::from(size)));
            let mut read = Vec::new();
            read_state(&file[..], |from| from.read_to_end(&mut read)).unwrap();
            assert_eq!(read, state);
        }
    }

    /// Writes files as they are given.
    fn with(files: &[(&str, &str)]) -> Vec<u8> {
        let mut tar = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, content) in files {
            let header = header(name, content.len() as u64).unwrap();
            tar.append(&header, content.as_bytes()).unwrap();
        }
        tar.into_inner().unwrap().finish().unwrap()
    }

    #[test]
    fn archive_that_lacks_something_or_has_too_much_is_refused() {
        let meta = r#"{"Format":"flotilla 1"}"#;
        let hash = |text: &str| {
            let mut hash = Sha256::new();
            hash.update(text.as_bytes());
            hex(hash.finalize())
        };
        let sums = format!("{}  {META}\n{}  {STATE}\n", hash(meta), hash("s"));
        let sums = sums.as_str();
        let good = [(META, meta), (STATE, "s"), (SUMS, sums)];
        verify(&with(&good)[..]).unwrap();
        for (files, text) in [
            (vec![good[0], good[1]], "no SHA256SUMS"),
            (vec![good[0], good[2]], "no state.bin"),
            (vec![good[1], good[2]], "no meta.json"),
            (
                vec![good[0], (STATE, "t"), good[2]],
                "the hash of state.bin",
            ),
            (
                vec![(META, "{}"), good[1], good[2]],
                "the hash of meta.json",
            ),
            (
                vec![good[0], good[1], good[2], ("x", "")],
                "unexpected file",
            ),
            (vec![good[0], good[1], good[1], good[2]], "unexpected file"),
        ] {
            let error = verify(&with(&files)[..]).unwrap_err();
            assert!(error.to_string().contains(text), "{error}");
        }
        let other = format!("{}  {META}\n{}  {STATE}\n", hash("{}"), hash("s"));
        let consul = with(&[(META, "{}"), good[1], (SUMS, &other)]);
        let error = verify(&consul[..]).unwrap_err();
        assert!(error.to_string().contains("consul kv export"), "{error}");
    }

    proptest! {
        #[test]
        fn damaged_archive_is_refused(at in any::<prop::sample::Index>(), bit in 0..8_u32) {
            let file = archive(b"some state, which is not long");
            let at = at.index(file.len());
            let mut damaged = file.clone();
            damaged[at] ^= 1_u8 << bit;
            let state = |file: &[u8]| {
                read_state(file, |state| {
                    let mut bytes = Vec::new();
                    state.read_to_end(&mut bytes).map(|_| bytes)
                })
            };
            // Some bits of a compressed file mean nothing.
            let is_refused = verify(&damaged[..]).is_err();
            prop_assert!(is_refused || state(&damaged).unwrap() == state(&file).unwrap());
            prop_assert!(verify(&file[..at]).is_err());
        }
    }
}
