//! One session as its member knows it: a copy of its grants, its channels, and its events.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Poll, Waker};

use crate::extents::{Extent, PlacedRequest};
use crate::locks::Grants;
use crate::messages::{DatabaseId, Event, Mode, Name, Notification, Scope, Wait};
use crate::service::protocol::{NOTIFICATION_BYTES_MAX, size_of_notification};
use crate::testing::{Bug, bug};

#[derive(Default)]
pub(super) struct Session {
    plain: Grants,
    advisory: Grants,
    /// The oracle has freed its grants. It stays so until the session has released all of them.
    pub(super) is_lost: bool,
    /// Counts its releases, for fences.
    pub(super) releases: u64,
    /// The oracle may have a record of it.
    pub(super) is_known: bool,
    /// The call of its newest lock request, while a cancel can undo that; otherwise 0.
    pub(super) newest: u64,
    /// That request and its positions, once granted.
    pub(super) newest_grant: Option<(Arc<PlacedRequest>, Vec<u32>)>,
    database: Option<DatabaseId>,
    channels: BTreeSet<String>,
    /// Its channels once the oracle has applied its `Listen`.
    wanted: BTreeSet<String>,
    notifications: VecDeque<Notification>,
    notification_bytes: usize,
    /// The reason why it must end.
    end: Option<&'static str>,
    waker: Option<Waker>,
}

impl Session {
    pub(super) fn grant(&mut self, request: Arc<PlacedRequest>, positions: Vec<u32>) {
        let grants = match request.is_advisory {
            true => &mut self.advisory,
            false => &mut self.plain,
        };
        let mut granted = positions.iter().peekable();
        for (at, &(name, mode)) in (0..).zip(&request.locks) {
            if !matches!(request.wait, Wait::Skip(_)) || granted.next_if_eq(&&at).is_some() {
                grants.push(name, mode, request.scope, request.extent(at as usize));
            }
        }
        self.newest_grant = Some((request, positions));
    }

    /// Returns whether it held one of them.
    pub(super) fn unlock(&mut self, locks: &[(Name, Mode)], scope: Scope) -> bool {
        let mut has_released = false;
        for &(name, mode) in locks.iter().rev() {
            has_released |=
                self.advisory.take(name, mode, scope) || self.plain.take(name, mode, scope);
        }
        has_released
    }

    /// Returns whether it held such a lock.
    pub(super) fn release_since(&mut self, mark: u32) -> bool {
        let mut has_released = false;
        for grants in [&mut self.plain, &mut self.advisory] {
            while grants.pop_since(mark).is_some() {
                has_released = true;
            }
            grants.shrink();
        }
        has_released
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.plain.is_empty() || self.holds_advisory()
    }

    pub(super) fn holds_advisory(&self) -> bool {
        !self.advisory.is_empty()
    }

    /// Its grants, with ascending marks.
    pub(super) fn declaration(&self) -> Vec<(Name, Mode, Scope, Extent)> {
        let declare =
            |(name, mode, scope, extent): (_, _, _, &Extent)| match bug(Bug::ExtentsNotDeclared) {
                true => (name, mode, scope, Extent::None),
                false => (name, mode, scope, extent.clone()),
            };
        let mut grants: Vec<_> = self
            .plain
            .iter()
            .chain(self.advisory.iter())
            .map(declare)
            .collect();
        grants.sort_by_key(|(_, _, scope, _)| match scope {
            Scope::Transaction(mark) => Some(*mark),
            Scope::Session => None,
        });
        grants
    }

    /// Leaves the other channels at once. Returns whether some are new; those start with [`Self::confirm_channels`].
    pub(super) fn want_channels(&mut self, database: DatabaseId, channels: Vec<String>) -> bool {
        let is_same = self.database.replace(database) == Some(database);
        self.wanted = channels.into_iter().collect();
        self.channels
            .retain(|channel| is_same && self.wanted.contains(channel));
        self.wanted.len() > self.channels.len()
    }

    pub(super) fn confirm_channels(&mut self) {
        if self.end.is_none() {
            self.channels.clone_from(&self.wanted);
        }
    }

    pub(super) fn is_listening(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Queues a notification if it is for one of its channels, and returns the waker to wake.
    pub(super) fn notify(&mut self, notification: &Notification) -> Option<Waker> {
        if self.database != Some(notification.database)
            || !self.channels.contains(&notification.channel)
        {
            return None;
        }
        let bytes = self.notification_bytes + size_of_notification(notification);
        if bytes > NOTIFICATION_BYTES_MAX {
            return self.end("the session is more than 8 MiB of notifications behind");
        }
        self.notification_bytes = bytes;
        self.notifications.push_back(notification.clone());
        self.waker.take()
    }

    /// Makes [`Event::Lost`] its last event, and returns the waker to wake.
    pub(super) fn end(&mut self, reason: &'static str) -> Option<Waker> {
        self.end.get_or_insert(reason);
        self.channels.clear();
        self.waker.take()
    }

    pub(super) fn poll_event(&mut self, waker: &Waker) -> Poll<Event> {
        if let Some(notification) = self.notifications.pop_front() {
            self.notification_bytes -= size_of_notification(&notification);
            return Poll::Ready(Event::Notification(notification));
        }
        if let Some(reason) = self.end {
            return Poll::Ready(Event::Lost(reason.to_owned()));
        }
        match &mut self.waker {
            Some(known) => known.clone_from(waker),
            None => self.waker = Some(waker.clone()),
        }
        Poll::Pending
    }
}
