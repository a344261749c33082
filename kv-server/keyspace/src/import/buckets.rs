//! Decodes etcd's buckets, which have the same layout in etcd 3.4 to 3.7.
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `meta` | `consistent_index`, `term`; `scheduledCompactRev`, `finishedCompactRev` | a number; a revision |
//! | `key` | a revision: main u64, `_`, sub u64; then `t` for a deletion | `mvccpb.KeyValue` |
//! | `lease` | id | `leasepb.Lease` |
//! | `auth` | `authEnabled`; `authRevision` | 0 or 1; a number |
//! | `authUsers`, `authRoles` | name | `authpb.User`, `authpb.Role` |
//! | `alarm` | `etcdserverpb.AlarmMember` | empty |
//! | `cluster` | `clusterVersion` | text |
//!
//! Numbers are big-endian.

use std::io;

use bytes::{BufMut, BytesMut};
use prost::Message;
use raft_log::sort::ColdSort;
use raft_log::{Index, Term};

use super::bolt::{Bolt, Item};
use super::sorter::{Sorter, Spill};
use super::{Report, damaged};
use crate::auth::NAME_BYTES_MAX;
use crate::state::codec::{self, AUTH, LEASE, ROLE, USER};
use crate::state::tables::auth::{encode, encode_config};
use crate::state::types::LeaseInfo;
use flotilla_proto::authpb::{Role, User};
use flotilla_proto::etcdserverpb::{AlarmMember, AlarmType};
use flotilla_proto::mvccpb::KeyValue;

/// Indexes, terms and revisions above this are damage, and would soon overflow.
const NUMBER_MAX: u64 = 1 << 61;
/// etcd's longest TTL, in seconds.
const TTL_MAX: i64 = 9_000_000_000;

/// `leasepb.Lease`.
#[derive(Message)]
pub(super) struct Lease {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
    #[prost(int64, tag = "2")]
    pub(super) ttl: i64,
    #[prost(int64, tag = "3")]
    pub(super) remaining_ttl: i64,
}

/// One change of a key, as the record of a row in [`Scan::versions`].
#[derive(Message)]
pub(super) struct Change {
    #[prost(int64, tag = "1")]
    pub(super) revision: i64,
    #[prost(uint32, tag = "2")]
    pub(super) sub: u32,
    #[prost(bool, tag = "3")]
    pub(super) is_deletion: bool,
    #[prost(int64, tag = "4")]
    pub(super) created: i64,
    #[prost(int64, tag = "5")]
    pub(super) version: i64,
    #[prost(int64, tag = "6")]
    pub(super) lease: i64,
    #[prost(uint64, tag = "7")]
    pub(super) value_len: u64,
    /// The offset, the length and the CRC-32 of the encoded `KeyValue` in etcd's file.
    #[prost(uint64, tag = "8")]
    pub(super) at: u64,
    #[prost(uint64, tag = "9")]
    pub(super) len: u64,
    #[prost(fixed32, tag = "10")]
    pub(super) crc: u32,
}

/// The result of reading all buckets.
#[derive(Default)]
pub(super) struct Scan {
    /// The index of the last entry that etcd applied.
    pub(super) applied: u64,
    /// Every change, under its key in the version table and its inverted sub-revision: the newest change of a key comes first.
    pub(super) versions: Sorter,
    /// See [`super::Import::rows`].
    pub(super) rows: Sorter,
    /// The ids of the leases, as unsigned numbers in order.
    pub(super) leases: Vec<u64>,
}

fn number(bytes: &[u8]) -> Option<u64> {
    let number = u64::from_be_bytes(bytes.try_into().ok()?);
    (number <= NUMBER_MAX).then_some(number)
}

/// The main revision, the sub-revision, and whether the change is a deletion.
fn revision(bytes: &[u8]) -> Option<(i64, u32, bool)> {
    let (main, rest) = bytes.split_at_checked(8)?;
    let (sub, mark) = rest.strip_prefix(b"_")?.split_at_checked(8)?;
    let (main, sub) = (number(main)?.cast_signed(), number(sub)?.try_into().ok()?);
    matches!(mark, b"" | b"t").then_some((main, sub, !mark.is_empty()))
}

/// The start of a key or name, for messages.
pub(super) fn shown(key: &[u8]) -> String {
    let more = if key.len() > 200 { "..." } else { "" };
    format!("\"{}{more}\"", key[..key.len().min(200)].escape_ascii())
}

impl Scan {
    /// Reads every bucket.
    pub(super) fn read(
        mut bolt: Bolt<'_>,
        report: &mut Report,
        spill: Spill<'_>,
    ) -> io::Result<Self> {
        let mut buckets = bolt.buckets()?;
        let mut each = |name: &str, visit: &mut dyn FnMut(Item) -> io::Result<()>| {
            let Some(root) = buckets.remove(name) else {
                let text =
                    format!("this bbolt file is damaged or not etcd's: it has no bucket `{name}`");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            };
            bolt.each(root, visit)
        };
        let mut scan = Self::default();
        let info = &mut report.info;
        (info.index, info.term) = (Index(1), Term(1));
        (info.revision, info.compact_revision) = (1, -1);
        each("meta", &mut |item| scan.meta(&item, report))?;
        let mut keys = Keys::default();
        each("key", &mut |item| {
            keys.add(&item, &mut scan.versions, report, spill)
        })?;
        each("lease", &mut |item| scan.lease(&item, report, spill))?;
        each("authUsers", &mut |item| scan.user(&item, report, spill))?;
        each("authRoles", &mut |item| scan.role(&item, report, spill))?;
        let mut auth_revision = 1;
        each("auth", &mut |item| {
            match (&item.key[..], &item.value[..]) {
                (b"authEnabled", [flag @ (0 | 1)]) => report.is_auth_enabled = *flag == 1,
                (b"authRevision", value) => {
                    auth_revision = number(value).ok_or_else(|| item.not("a number"))?;
                }
                // A damaged key must not disable authentication.
                _ => return Err(item.not("`authEnabled` or `authRevision`")),
            }
            Ok(())
        })?;
        let config = encode_config(report.is_auth_enabled, auth_revision.max(1));
        scan.rows.push(&[AUTH], &config, spill)?;
        for (name, root) in buckets {
            match name.as_str() {
                "alarm" => bolt.each(root, &mut |item| alarm(&item, report))?,
                "cluster" => bolt.each(root, &mut |item| cluster(&item, report))?,
                "members" | "members_removed" => {}
                _ => report
                    .warnings
                    .push(format!("the unknown bucket `{name}` is not imported")),
            }
        }
        Ok(scan)
    }

    fn meta(&mut self, item: &Item, report: &mut Report) -> io::Result<()> {
        let info = &mut report.info;
        let number = || number(&item.value).ok_or_else(|| item.not("a number"));
        match &item.key[..] {
            b"consistent_index" => {
                self.applied = number()?;
                info.index = Index(self.applied.max(1));
            }
            b"term" => info.term = Term(number()?.max(1)),
            // A scheduled compaction counts as done: etcd refuses reads below it, and has removed an unknown part of that history.
            b"scheduledCompactRev" | b"finishedCompactRev" => {
                let (floor, ..) = revision(&item.value).ok_or_else(|| item.not("a revision"))?;
                info.compact_revision = info.compact_revision.max(floor);
                // A compaction can remove the newest changes, if they are deletions.
                info.revision = info.revision.max(floor);
            }
            _ => {}
        }
        Ok(())
    }

    fn lease(&mut self, item: &Item, report: &mut Report, spill: Spill<'_>) -> io::Result<()> {
        let lease = Lease::decode(item.value.clone()).ok();
        let lease = lease.filter(|lease| lease.id != 0 && item.key[..] == lease.id.to_be_bytes());
        let lease = lease.ok_or_else(|| item.not("a lease with the id in its key"))?;
        let ttl = lease.ttl.clamp(1, TTL_MAX);
        let record = codec::encode_lease(&LeaseInfo {
            id: lease.id,
            ttl,
            remaining_ttl: (lease.remaining_ttl > 0).then_some(lease.remaining_ttl.min(ttl)),
            granted: report.info.index,
        });
        self.leases.push(lease.id.cast_unsigned());
        report.info.leases += 1;
        self.add(LEASE, &item.key, &record, spill)
    }

    fn user(&mut self, item: &Item, report: &mut Report, spill: Spill<'_>) -> io::Result<()> {
        let user = User::decode(item.value.clone()).ok();
        let user = user.filter(|user| user.name == item.key);
        let mut user = user.ok_or_else(|| item.not("a user with the name in its key"))?;
        check_name("user", &item.key)?;
        user.roles.cold_sort();
        report.users += 1;
        self.add(USER, &item.key, &encode(&user), spill)
    }

    fn role(&mut self, item: &Item, report: &mut Report, spill: Spill<'_>) -> io::Result<()> {
        let role = Role::decode(item.value.clone()).ok();
        let role = role.filter(|role| role.name == item.key);
        let mut role = role.ok_or_else(|| item.not("a role with the name in its key"))?;
        check_name("role", &item.key)?;
        // etcd sorts permissions by their keys alone, but a grant searches for the key and the end.
        role.key_permission
            .cold_sort_by_key(|held| (held.key.clone(), held.range_end.clone()));
        report.roles += 1;
        self.add(ROLE, &item.key, &encode(&role), spill)
    }

    /// Adds a row of a table.
    pub(super) fn add(
        &mut self,
        table: u8,
        key: &[u8],
        record: &[u8],
        spill: Spill<'_>,
    ) -> io::Result<()> {
        self.rows.push(&[&[table], key].concat(), record, spill)
    }
}

/// The reader of the bucket `key`.
#[derive(Default)]
struct Keys {
    /// The main revision and the sub-revision of the previous change.
    last: (i64, u32),
    has_gap: bool,
    /// Buffers for a row.
    key: BytesMut,
    record: Vec<u8>,
}

impl Keys {
    fn add(
        &mut self,
        item: &Item,
        versions: &mut Sorter,
        report: &mut Report,
        spill: Spill<'_>,
    ) -> io::Result<()> {
        let found =
            revision(&item.key).filter(|found| found.0 > 0 && (found.0, found.1) > self.last);
        let (revision, sub, is_deletion) =
            found.ok_or_else(|| item.not("a value under a new revision"))?;
        let info = &mut report.info;
        // Above the compaction floor, etcd has every change of every revision.
        let is_next = match sub {
            0 => revision == info.revision + 1,
            _ => self.last == (revision, sub - 1),
        };
        if !is_next && revision > info.compact_revision.max(1) && !self.has_gap {
            self.has_gap = true;
            let text = format!(
                "changes between revisions {} and {revision} are missing",
                info.revision
            );
            report.doubts.push(damaged(item.at, text).to_string());
        }
        (self.last, info.revision) = ((revision, sub), info.revision.max(revision));
        if item.value.is_empty() && revision <= info.compact_revision {
            // `etcdutl snapshot restore --bump-revision` marks the new revision with an empty value.
            return Ok(());
        }
        let is_valid = |kv: &KeyValue| {
            let is_put = kv.mod_revision == revision
                && (1..=revision).contains(&kv.create_revision)
                && (1..=NUMBER_MAX.cast_signed()).contains(&kv.version);
            !kv.key.is_empty()
                && if is_deletion {
                    kv.value.is_empty()
                } else {
                    is_put
                }
        };
        let kv = KeyValue::decode(item.value.clone()).ok().filter(is_valid);
        let kv =
            kv.ok_or_else(|| item.not(&format!("a key and its value at revision {revision}")))?;
        let change = Change {
            revision,
            sub,
            is_deletion,
            created: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
            value_len: kv.value.len() as u64,
            at: item.at,
            len: item.value.len() as u64,
            crc: crc32fast::hash(&item.value),
        };
        self.key.clear();
        codec::escape(&kv.key, &mut self.key);
        self.key.put_u64(!revision.cast_unsigned());
        self.key.put_u32(!sub);
        self.record.clear();
        change.encode(&mut self.record).expect("a vector grows");
        versions.push(&self.key, &self.record, spill)
    }
}

fn check_name(kind: &str, name: &[u8]) -> io::Result<()> {
    if name.len() <= NAME_BYTES_MAX && str::from_utf8(name).is_ok() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the name of the {kind} {} is not UTF-8 of at most {NAME_BYTES_MAX} bytes: delete the {kind} in etcd",
        shown(name)
    )))
}

fn alarm(item: &Item, report: &mut Report) -> io::Result<()> {
    let alarm = AlarmMember::decode(item.key.clone()).map_err(|_| item.not("an alarm"))?;
    let (list, text) = match alarm.alarm() {
        AlarmType::None => return Ok(()),
        AlarmType::Nospace => (&mut report.warnings, "etcd's alarm NOSPACE is not imported"),
        AlarmType::Corrupt => (
            &mut report.doubts,
            "etcd has raised the alarm CORRUPT, so this member's data may be wrong",
        ),
    };
    if !list.iter().any(|known| known == text) {
        list.push(text.to_owned());
    }
    Ok(())
}

fn cluster(item: &Item, report: &mut Report) -> io::Result<()> {
    if item.key != "clusterVersion" {
        return Ok(());
    }
    let version = str::from_utf8(&item.value).unwrap_or_default();
    let mut numbers = version.split('.').map(|number| number.parse::<u32>().ok());
    let (Some(Some(major)), Some(Some(minor))) = (numbers.next(), numbers.next()) else {
        return Err(item.not("a version"));
    };
    if (major, minor) > (3, 7) {
        let text = format!(
            "the file is from etcd {major}.{minor}, and the import knows the format only up to 3.7"
        );
        report.doubts.push(text);
    } else if (major, minor) < (3, 6) {
        let text =
            "if clients use etcd's v2 API, their keys are not in this file and are not imported";
        report.warnings.push(text.to_owned());
    }
    report.version = format!("{major}.{minor}.0");
    Ok(())
}
