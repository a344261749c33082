//! A cluster with one keyspace and no access control, for the tests of front ends.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_proto::etcdserverpb::{AlarmMember, AlarmType, Member};

use crate::auth::AuthState;
use crate::auth::protection::Protections;
use crate::mvcc::{SpaceLimits, Store};
use crate::{Cluster, DataSize, Error};

/// By default it knows no member and no alarm.
#[derive(Default)]
pub struct FakeCluster {
    /// The only member.
    pub member: Option<Member>,
    /// The keyspace whose alarms it reports.
    pub store: Option<Arc<Store>>,
    /// Whether the member's disk is full.
    pub is_full: AtomicBool,
}

impl SpaceLimits for FakeCluster {
    fn fits_disk(&self, _: usize) -> bool {
        !self.is_full.load(Ordering::SeqCst)
    }

    fn fits_quota(&self, _: usize) -> bool {
        true
    }
}

impl Cluster for FakeCluster {
    fn members(&self) -> Vec<Member> {
        self.member.iter().cloned().collect()
    }

    fn alarms(&self) -> Vec<AlarmMember> {
        let raised = self.store.iter().flat_map(|store| store.alarms());
        let full = self.member.iter().filter(|_| !self.fits_disk(0));
        let full = full.map(|member| AlarmMember {
            member_id: member.id,
            alarm: AlarmType::Nospace.into(),
        });
        raised.chain(full).collect()
    }

    fn has_corrupt_datacenter(&self) -> bool {
        false
    }

    fn disarm_datacenters(&self) -> Pin<Box<dyn Future<Output = Result<bool, Error>> + Send>> {
        Box::pin(ready(Ok(false)))
    }

    fn cluster_id(&self) -> Option<u64> {
        None
    }

    fn protections(&self) -> Protections {
        Protections::default()
    }

    fn catch_up_others(&self) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send>> {
        Box::pin(ready(Ok(())))
    }

    fn other_users(&self) -> Vec<Arc<AuthState>> {
        Vec::new()
    }

    fn note_leaving(&self, _: bool) -> Result<(), Error> {
        Ok(())
    }

    fn data_size(&self) -> DataSize {
        DataSize {
            bytes: 4096,
            in_use: 2048,
        }
    }

    fn quota_bytes(&self) -> u64 {
        8192
    }

    fn room_bytes(&self) -> Option<u64> {
        None
    }

    fn lacks_room_for_logins(&self) -> bool {
        false
    }

    fn backup_read(&self) {}

    fn datacenter_backup_read(&self, _: &str) {}

    fn other_keyspaces(&self) -> Vec<String> {
        Vec::new()
    }

    fn request_reclaim(&self) -> Result<(), Error> {
        Ok(())
    }

    fn is_reclaiming(&self) -> Result<bool, Error> {
        Ok(false)
    }
}
