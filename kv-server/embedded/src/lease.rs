//! Keys that end by themselves.

use std::fmt;
use std::thread;
use std::time::Duration;

use flotilla_keyspace::LinearKeyspace;
use flotilla_proto::command::{LeaseGrant, command::Op};
use flotilla_proto::etcdserverpb::LeaseRevokeRequest;

use crate::{Db, Error, ErrorKind, Result};

/// The longest time, as etcd's.
const TTL_MAX: u64 = 9_000_000_000;
/// The time of leases is counted from a tick on, of which a second has ten, once the directory is open or has its first lease.
const LOOK: Duration = Duration::from_millis(10);
const LOOKS_MAX: usize = 1_000;

/// A time after which keys are deleted, unless it is renewed: those written with [`Batch::put_leased`](crate::Batch::put_leased).
///
/// It lives on when this is dropped, and rests while the directory is closed: it never ends early.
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
        let id = flotilla_node::random_id()?;
        self.run(Op::LeaseGrant(LeaseGrant { id, ttl }))?;
        let db = self.clone();
        Ok(Lease { db, id })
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
