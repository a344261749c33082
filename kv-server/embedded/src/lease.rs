//! Keys that end by themselves.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, SystemTime};

use flotilla_keyspace::mvcc::Demand;
use flotilla_keyspace::txn::{Expire, Life, TxnOp};
use flotilla_proto::command::{LeaseGrant, command::Op};
use flotilla_proto::etcdserverpb::LeaseRevokeRequest;

use crate::proposal::Proposal;
use crate::{Batch, Db, Error, ErrorKind, Result};

/// The longest time, as etcd's.
const TTL_MAX: u64 = 9_000_000_000;
/// The time of leases is counted from a tick on, of which a second has ten, once the directory is open or has its first lease.
const LOOK: Duration = Duration::from_millis(10);
const LOOKS_MAX: usize = 1_000;

/// A time after which keys are deleted, unless it is renewed: those written with [`Batch::put_leased`](crate::Batch::put_leased).
///
/// It lives on when this is dropped, and rests while the directory is closed: it never ends early. For a time of the clock, see
/// [`Db::put_until`].
///
/// ```
/// # let dir = tempfile::tempdir().unwrap();
/// use std::time::Duration;
/// let db = flotilla::Db::open(dir.path())?;
/// let lease = db.lease(Duration::from_secs(30))?;
/// let mut batch = flotilla::Batch::new();
/// batch.put_leased("worker/1", "alive", &lease);
/// db.write(batch)?;
/// lease.renew()?;
/// lease.revoke()?;
/// assert_eq!(db.get("worker/1")?, None);
/// # Ok::<(), flotilla::Error>(())
/// ```
pub struct Lease {
    db: Db,
    id: i64,
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Lease({})", self.id)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "deadlines follow the clock, and an entry carries its time"
)]
fn since_1970() -> Duration {
    (SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)).unwrap_or_default()
}

/// The time with which deadlines are compared, in milliseconds since 1970.
pub(crate) fn clock_ms() -> u64 {
    Expire::at(since_1970()).now_ms
}

/// A deadline as the log has it, rounded up.
pub(crate) fn until(end: SystemTime) -> Life {
    let since_1970 = end
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    Life::Until(
        since_1970
            .as_nanos()
            .div_ceil(1_000_000)
            .try_into()
            .unwrap_or(u64::MAX),
    )
}

impl Db {
    /// A lease that ends after this time, rounded up to seconds.
    ///
    /// ```
    /// # let dir = tempfile::tempdir().unwrap();
    /// # let db = flotilla::Db::open(dir.path())?;
    /// let lease = db.lease(std::time::Duration::from_secs(60))?;
    /// let mut batch = flotilla::Batch::new();
    /// batch.put_leased("worker/1", "alive", &lease);
    /// db.write(batch)?;
    /// lease.revoke()?;
    /// assert_eq!(db.get("worker/1")?, None);
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn lease(&self, ttl: Duration) -> Result<Lease> {
        let seconds = ttl
            .as_secs()
            .saturating_add(u64::from(ttl.subsec_nanos() > 0));
        let seconds = seconds.clamp(1, TTL_MAX);
        let ttl = i64::try_from(seconds).expect("checked against the maximum");
        // An id that is in use is as unlikely as a collision of 63 random bits.
        let id = flotilla_local::support::random::random_id()?;
        self.run(Op::LeaseGrant(LeaseGrant { id, ttl }))?;
        let db = self.clone();
        Ok(Lease { db, id })
    }

    /// The lease with this id, such as that in [`Entry::lease`](crate::Entry::lease) after a restart. `None` once it has ended.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// let id = db.lease(std::time::Duration::from_secs(60))?.id();
    /// db.find_lease(id)?.expect("it has a minute").renew()?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn find_lease(&self, id: i64) -> Result<Option<Lease>> {
        self.fresh()?;
        Ok(self.store().lease(id).map(|_| Lease {
            db: self.clone(),
            id,
        }))
    }

    /// All leases of the keyspace, in the order of their ids.
    ///
    /// ```
    /// let db = flotilla::Db::in_memory()?;
    /// db.lease(std::time::Duration::from_secs(60))?;
    /// db.leases()?.into_iter().try_for_each(flotilla::Lease::revoke)?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::get`].
    pub fn leases(&self) -> Result<Vec<Lease>> {
        self.fresh()?;
        let all = self.store().leases().into_iter();
        Ok(all
            .map(|lease| Lease {
                db: self.clone(),
                id: lease.id,
            })
            .collect())
    }

    /// Writes a key that expires at a time of the system's clock, also if the database is closed meanwhile. Returns the revision.
    ///
    /// From `end` on, reads do not return the key. It is deleted within a second, or by the next [`Db::open`], and watches see that
    /// deletion. A later write of the key replaces the deadline. In a cluster, reads follow this member's clock, and the deletion the leader's.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// let db = flotilla::Db::in_memory()?;
    /// db.put_until("session/7", "anna", SystemTime::now() + Duration::from_secs(3_600))?;
    /// # Ok::<(), flotilla::Error>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Db::put`].
    pub fn put_until(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        end: SystemTime,
    ) -> Result<i64> {
        self.check_size(value.as_ref().len())?;
        let mut batch = Batch::new();
        batch.put_until(key, value, end);
        self.write(batch)
    }

    /// Whether a stored key may be past its deadline. The state machine still sees such a key, so its results would count it.
    pub(crate) fn has_overdue_keys(&self) -> bool {
        (self.store().next_deadline_ms()).is_some_and(|ms| ms <= self.store().read_time(clock_ms()))
    }

    /// Deletes the keys that have expired while the database was closed. After a failure, and in a cluster, the leader's maintenance does it.
    pub(crate) fn expire_overdue_keys(&self) {
        let (keyspace, expire) = (self.keyspace_parts(), Expire::at(since_1970()));
        while !keyspace.has_expired.load(Relaxed)
            && (keyspace.store.next_deadline_ms()).is_some_and(|ms| ms <= expire.now_ms)
            && keyspace.is_alone()
        {
            let proposal = Proposal::of_txn(&TxnOp::Expire(expire), Demand::default());
            if self.execute(&proposal).is_err() {
                break;
            }
        }
        keyspace.has_expired.store(true, Relaxed);
    }
}

impl Lease {
    /// Its id, which etcd's clients know it by.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Gives it its full time again.
    ///
    /// # Errors
    /// [`ErrorKind::LeaseGone`] when it has ended.
    pub fn renew(&self) -> Result<()> {
        let id = self.id;
        let renewed = self
            .counted(|| (self.db).ask(|keyspace| async move { keyspace.renew_lease(id).await }))?;
        match renewed {
            0 => Err(Error::new(
                ErrorKind::LeaseGone,
                format!("the lease {id} has expired or was revoked"),
            )),
            _ => Ok(()),
        }
    }

    /// The rest of its time; none once it has ended.
    ///
    /// # Errors
    /// When the database is closed.
    pub fn left(&self) -> Result<Option<Duration>> {
        let id = self.id;
        let left = self.counted(|| {
            self.db.fresh()?;
            if self.db.store().lease(id).is_none() {
                return Ok(Some(None));
            }
            let left = (self.db).ask(|keyspace| async move { keyspace.lease_left(id).await })?;
            Ok(left.map(Some))
        })?;
        let left = left.and_then(|left| u64::try_from(left).ok());
        Ok(left.map(Duration::from_secs))
    }

    /// Asks as soon as the time of leases is counted.
    fn counted<T>(&self, mut ask: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        for _ in 0..LOOKS_MAX {
            self.db.shared().check()?;
            if let Some(answer) = ask()? {
                return Ok(answer);
            }
            thread::park_timeout(LOOK);
        }
        let text = "no leader is tracking lease expiry at the moment; try again";
        Err(Error::new(ErrorKind::NoLeader, text))
    }

    /// Ends it now, with its keys.
    ///
    /// # Errors
    /// [`ErrorKind::LeaseGone`] when it has ended, and as for [`Db::put`].
    pub fn revoke(self) -> Result<()> {
        let request = LeaseRevokeRequest { id: self.id };
        self.db.run(Op::LeaseRevoke(request)).map(drop)
    }
}
