//! A demo that runs: its members, its load, and the picture of them. Acts, lessons, terminal and page all work on it.

use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use flotilla_etcd::pb::etcdserverpb::cluster_client::ClusterClient;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::acts::PATIENCE;
use super::load::Load;
use super::members::Members;
use super::picture::{Member, Picture};
use super::ports::Ports;

/// Members on one computer.
pub(super) const MEMBERS_MAX: usize = 7;

/// A demo that runs.
pub(super) struct Demo {
    pub(super) members: Arc<Members>,
    pub(super) picture: Arc<Mutex<Picture>>,
    pub(super) load: Rc<Load>,
    pub(super) ports: Mutex<Ports>,
    /// Members to begin with.
    pub(super) nodes: usize,
    /// Held while something is done that takes its time.
    pub(super) busy: tokio::sync::Mutex<()>,
    /// Where the page is, with the key to its buttons.
    pub(super) page: String,
}

/// A member's name by its number.
pub(super) fn name_of(number: usize) -> String {
    let letter = u8::try_from(number).expect("there are few members");
    char::from(b'a' + letter).to_string()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic of another holder leaves nothing half done.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Demo {
    pub(super) fn picture(&self) -> MutexGuard<'_, Picture> {
        lock(&self.picture)
    }

    pub(super) fn ports(&self) -> MutexGuard<'_, Ports> {
        lock(&self.ports)
    }

    /// Asks members for a change of the cluster until one of them has done it.
    pub(super) async fn ask_members<T>(
        &self,
        what: &str,
        ask: impl AsyncFn(ClusterClient<Channel>) -> Result<T, Status>,
    ) -> Result<T, String> {
        let begun = Instant::now();
        let mut reason = "there is no leader".to_owned();
        while begun.elapsed() < PATIENCE {
            let url = self.picture().leader().map(Member::client_url);
            if let Some(url) = url {
                let endpoint = Endpoint::from_shared(url).map_err(|error| error.to_string())?;
                let client = ClusterClient::new(endpoint.connect_lazy());
                match timeout(PATIENCE, ask(client)).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    // It may have to wait until all members have met.
                    Ok(Err(status)) => reason = status.message().to_owned(),
                    Err(_) => break,
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err(format!("gave up waiting until {what}: {reason}"))
    }
}
