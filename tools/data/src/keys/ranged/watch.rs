//! `flotilla watch` on a ranged keyspace. After a lost stream it connects and logs in again, at any endpoint.

use std::thread::sleep;
use std::time::Duration;

use bytes::Bytes;
use flotilla_client::{Client, Error, ErrorKind, pb};

use super::{Ranged, client, failed};
use crate::failure::Failure;
use crate::keys::etcd::{RETRIES_MAX, RETRY_PAUSE};
use crate::keys::out::note;
use crate::keys::record::Record;
use crate::keys::store::{Event, Notify, Watch, end_of};

pub(super) fn run(store: &Ranged, watch: &Watch, notify: Notify<'_>) -> Result<(), Failure> {
    if watch.from_revision.is_some() {
        let text = "a ranged keyspace has timestamps instead of revisions; use --from";
        return Err(Failure::Usage(text.to_owned()));
    }
    let (start, end) = match (store.is_hashed, watch.is_prefix) {
        // A hashed keyspace can only be watched as a whole.
        (true, _) => (Bytes::new(), Bytes::new()),
        (false, true) => (watch.key.clone(), end_of(&watch.key)),
        (false, false) => (watch.key.clone(), [&watch.key[..], &[0]].concat().into()),
    };
    let mut request = pb::WatchRequest {
        keyspace: store.name.clone(),
        start,
        end,
        from: watch.from.unwrap_or(0),
    };
    let mut losses = 0;
    loop {
        let from = request.from;
        let failure = match store.runtime.block_on(store.connector.connect()) {
            Err(failure) => failure,
            Ok(connection) => {
                let client = client(&connection, store.connector.timeout, Duration::ZERO)?;
                let followed = follow(&client, &mut request, watch, notify);
                let error = match store.runtime.block_on(followed) {
                    Ok(result) => return result,
                    Err(error) => error,
                };
                match error.kind() {
                    ErrorKind::Unavailable => failed(error),
                    // The token may have expired. A caller who has lost the permission is refused again at once.
                    ErrorKind::Denied if request.from != from => failed(error),
                    ErrorKind::History | ErrorKind::NoKeyspace => return Err(failed(error)),
                    _ => return Err(with_position(failed(error), watch, &request)),
                }
            }
        };
        losses = if request.from == from { losses + 1 } else { 1 };
        if losses > RETRIES_MAX {
            return Err(with_position(failure, watch, &request));
        }
        if losses == 1 {
            note(&format!("warning: {}; reconnecting", failure.text()));
        }
        sleep(RETRY_PAUSE);
    }
}

/// Adds the position of a watch that has advanced.
fn with_position(failure: Failure, watch: &Watch, request: &pb::WatchRequest) -> Failure {
    match request.from == watch.from.unwrap_or(0) {
        true => failure,
        false => failure.map(|text| format!("{text}; resume with --from {}", request.from)),
    }
}

/// Follows one stream, and advances the request. The inner result ends the command.
async fn follow(
    client: &Client,
    request: &mut pb::WatchRequest,
    watch: &Watch,
    notify: Notify<'_>,
) -> Result<Result<(), Failure>, Error> {
    let mut feed = client.watch(request.clone()).await?;
    let mut response = feed.next().await?;
    let first = response.transactions.first().map(|first| first.timestamp);
    match request.from {
        0 => note(&format!(
            "watching from timestamp {}",
            first.unwrap_or(response.next)
        )),
        from => note(&format!("watching from timestamp {from}")),
    }
    loop {
        for pb::CommittedTransaction {
            timestamp,
            mut changes,
        } in response.transactions
        {
            changes.retain(|change| match watch.is_prefix {
                true => change.key.starts_with(&watch.key),
                false => change.key == watch.key,
            });
            let count = changes.len();
            for (place, change) in (1..).zip(changes) {
                match notify(Event {
                    revision: timestamp,
                    is_last: Some(place == count),
                    is_delete: change.deleted,
                    record: Record::new(change.key, change.value),
                }) {
                    Ok(true) => {}
                    ended => return Ok(ended.map(drop)),
                }
            }
        }
        request.from = response.next;
        response = feed.next().await?;
    }
}
