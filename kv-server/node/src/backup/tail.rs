//! Streams the changes since a position: committed log entries of etcd and Consul keyspaces, and transactions of ranged ones.

use std::cell::RefCell;
use std::time::Duration;

use multiraft::ranged::{Refusal, Span, Timestamp, together};
use prost::Message;
use raft_log::{EntryKind, GroupId, Index, Term};
use xxhash_rust::xxh3::xxh3_64;

use super::{Backups, CallError, Result, Sink, record, unavailable};
use flotilla_keyspace::ranged::{RangedError, RangedKeyspaces};
use flotilla_keyspace::replay::without_token;
use flotilla_local::config::DATA_GROUP;
use flotilla_local::membership::roster::Roster;
use flotilla_local::support::clock::now;
use flotilla_machine::wait::block_on;
use flotilla_proto::backup::record::Is;
use flotilla_proto::backup::{
    Entries, Entry, Holds, Keyspace, Kind, Position, Record, Tail, TailRequest,
};
use flotilla_proto::peer::{RangeCall, range_call::BackupOp};

/// Bytes of the entries in one record, unless a single one has more.
const RECORD_BYTES: usize = 1 << 20;
/// Ranged keyspaces that are read at a time. Each needs a feed's buffer.
const FEEDS_MAX: usize = 16;
/// A ranged keyspace that is far behind stops after this time, so that the client can renew its holds.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The last record of a tail that did not reach the present.
type Stop = Option<Is>;

impl Backups {
    pub(super) fn tail(&self, request: &TailRequest, sink: Sink<'_>) -> Result<()> {
        let with_keyspace = request
            .tails
            .iter()
            .filter_map(|tail| Some((tail, tail.keyspace.as_ref()?)));
        let (ranged, linear): (Vec<_>, Vec<_>) =
            with_keyspace.partition(|(_, one)| one.kind() == Kind::Ranged);
        self.hold(&linear);
        self.ranges.pin(request.writer, Timestamp(request.pin));
        let end = |tail: &Tail, stop: Result<Stop>, sink: Sink<'_>| match stop
            .unwrap_or_else(|error| Some(Is::Failed(error.to_string())))
        {
            Some(stop) => sink(record(tail.stream, stop)),
            None => Ok(()),
        };
        for (tail, keyspace) in linear {
            end(tail, self.tail_log(tail.stream, keyspace, sink), sink)?;
        }
        for feeds in ranged.chunks(FEEDS_MAX) {
            let (until, shared) = (block_on(self.ranges.timestamp()), RefCell::new(&mut *sink));
            let send = |record| (shared.borrow_mut())(record);
            let read = |(tail, keyspace): &(&Tail, &Keyspace)| {
                self.tail_feed(tail.stream, (*keyspace).clone(), until, &send)
            };
            let stops = block_on(together(feeds.iter().map(read)));
            for ((tail, _), stop) in feeds.iter().zip(stops) {
                end(tail, stop, sink)?;
            }
        }
        Ok(())
    }

    /// Asks all members to keep their logs, because the client may continue at any of them. The next request repeats a lost call.
    fn hold(&self, tails: &[(&Tail, &Keyspace)]) {
        let (groups, indexes) = tails.iter().map(|(tail, one)| (one.id, tail.hold)).unzip();
        let op = BackupOp::Holds(Holds { groups, indexes });
        self.ranges
            .answer_backup(DATA_GROUP, op.clone(), Box::new(drop));
        let call = bytes::Bytes::from(
            RangeCall {
                backup_op: Some(op),
                ..RangeCall::default()
            }
            .encode_to_vec(),
        );
        let members = Roster::of(&self.registry, &self.peers).members;
        for member in members.iter().filter(|one| one.id != self.context.member) {
            self.handle
                .call_member(DATA_GROUP, member.id, call.clone(), Box::new(drop));
        }
    }

    fn tail_log(&self, stream: u64, keyspace: &Keyspace, sink: Sink<'_>) -> Result<Stop> {
        let (group, from, log) = (
            GroupId(keyspace.id),
            keyspace.at.unwrap_or_default(),
            &self.context.log,
        );
        let store = self.state_of(keyspace)?;
        let applied = || {
            let state = store
                .backup()
                .map_err(|error| unavailable(keyspace, error))?;
            Ok::<_, CallError>((state.applied().0, state.revision()))
        };
        if applied()?.0.0 < from.index {
            self.catch_up(keyspace)?;
        }
        let ((last, revision), mut index) = (applied()?, Index(from.index));
        let diverged = || {
            Ok(Some(Is::Diverged(format!(
                "the cluster's log differs from the archive at entry {}",
                from.index
            ))))
        };
        let lost = || {
            Ok(Some(Is::Lost(format!(
                "the log no longer has the entries after {}",
                from.index
            ))))
        };
        match log.term_at(group, index) {
            _ if last < index => return diverged(),
            None => return lost(),
            Some(term) if term != Term(from.term) => return diverged(),
            Some(_) => {}
        }
        // The log's base has only a term.
        if let Ok([saved]) = log.entries(group, index..index.next(), 0).as_deref()
            && ![0, xxh3_64(&without_token(saved.payload.clone()))].contains(&from.checksum)
        {
            return diverged();
        }
        while index < last {
            let entries = match log.entries(group, index.next()..last.next(), RECORD_BYTES) {
                Err(error) if error.kind() == raft_log::ErrorKind::Compacted => return lost(),
                entries => entries.map_err(|error| unavailable(keyspace, error))?,
            };
            index = Index(index.0 + entries.len() as u64);
            let entries = entries.into_iter().map(|entry| Entry {
                term: entry.term.0,
                is_config: entry.kind == EntryKind::Config,
                payload: match entry.kind {
                    EntryKind::Normal => without_token(entry.payload),
                    EntryKind::Config => entry.payload,
                },
            });
            let entries: Vec<_> = entries.collect();
            let end = entries.last().map(|entry| Position {
                index: index.0,
                term: entry.term,
                checksum: xxh3_64(&entry.payload),
                revision: if index == last { revision } else { 0 },
            });
            sink(record(stream, Is::Entries(Entries { entries, end })))?;
        }
        Ok(None)
    }

    async fn tail_feed(
        &self,
        stream: u64,
        keyspace: Keyspace,
        until: Option<Timestamp>,
        sink: &dyn Fn(Record) -> Result<()>,
    ) -> Result<Stop> {
        let until =
            until.ok_or_else(|| unavailable(&keyspace, "the range directory has no leader"))?;
        let (from, began) = (Timestamp(keyspace.at.unwrap_or_default().index), now());
        if from > until {
            return Ok(Some(Is::Diverged(
                "the archive is ahead of the cluster's timestamps".to_owned(),
            )));
        }
        let mut feed = self.ranges.watch(&keyspace.name, Span::default(), from);
        loop {
            let response = match feed.next().await {
                Ok(Some(response)) => response,
                Ok(None) => return Err(unavailable(&keyspace, "the member is stopping")),
                Err(RangedError::Refused(_, Refusal::History(_))) => {
                    return Ok(Some(Is::Lost(format!(
                        "its history no longer reaches back to {from}"
                    ))));
                }
                Err(error) => return Err(unavailable(&keyspace, CallError::from(error))),
            };
            let is_late = response.next > from.0 && now() - began >= CATCH_UP;
            let is_last = !response.fragment && (response.next >= until.0 || is_late);
            sink(record(stream, Is::Changes(response)))?;
            if is_last {
                return Ok(None);
            }
        }
    }
}
