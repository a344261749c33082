//! Name lookups that delay only the callers who need that name.
//!
//! The system's lookup blocks and cannot be cancelled. On a runtime's blocking pool, slow lookups would queue up without a bound, delay
//! the pool's other work, and keep the runtime from shutting down. So each lookup gets a thread that nobody joins, and callers that ask
//! for the same name share one lookup. Results are not cached.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use tokio::sync::{Semaphore, watch};

/// Names that one resolver looks up at a time. Callers with further names wait.
const LOOKUPS_MAX: usize = 64;

/// The result of a lookup, once there is one.
type Pending = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

/// Looks up host names. Each purpose has its own, so that the names of one cannot use up the threads of another.
#[derive(Debug)]
pub struct Resolver {
    threads: Semaphore,
    in_flight: Mutex<BTreeMap<String, Pending>>,
    look_up: fn(&str) -> io::Result<Vec<SocketAddr>>,
}

impl Resolver {
    /// A resolver that asks the system.
    #[must_use]
    pub const fn system() -> Self {
        Self::with(|host| Ok((host, 0).to_socket_addrs()?.collect()))
    }

    const fn with(look_up: fn(&str) -> io::Result<Vec<SocketAddr>>) -> Self {
        Self {
            threads: Semaphore::const_new(LOOKUPS_MAX),
            in_flight: Mutex::new(BTreeMap::new()),
            look_up,
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Pending>> {
        let in_flight = self.in_flight.lock();
        in_flight.unwrap_or_else(PoisonError::into_inner)
    }

    /// The addresses of a host. The caller bounds the wait.
    ///
    /// # Errors
    /// The lookup failed, or no thread could be started for it.
    pub async fn resolve(&'static self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![(address, port).into()]);
        }
        let mut pending = self.join_or_start(host).await?;
        let result = pending.wait_for(Option::is_some).await;
        let mut addresses = match result.as_deref() {
            Ok(Some(Ok(addresses))) => addresses.clone(),
            Ok(Some(Err(error))) => return Err(io::Error::new(error.kind(), error.to_string())),
            Ok(None) | Err(_) => return Err(io::Error::other("the lookup was aborted")),
        };
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    async fn join_or_start(&'static self, host: &str) -> io::Result<Pending> {
        let joined = self.lock().get(host).cloned();
        if let Some(pending) = joined {
            return Ok(pending);
        }
        let permit = self.threads.acquire().await.map_err(io::Error::other)?;
        let mut in_flight = self.lock();
        if let Some(pending) = in_flight.get(host) {
            return Ok(pending.clone());
        }
        let (result, pending) = watch::channel(None);
        let name = host.to_owned();
        let thread = thread::Builder::new().name("flotilla-lookup".to_owned());
        thread.spawn(move || {
            let found = (self.look_up)(&name);
            self.lock().remove(&name);
            drop(permit);
            result.send_replace(Some(found));
        })?;
        in_flight.insert(host.to_owned(), pending.clone());
        Ok(pending)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn stuck_lookup_takes_one_thread_and_delays_neither_other_names_nor_shutdown() {
        static RELEASE: Barrier = Barrier::new(2);
        static RESOLVER: Resolver = Resolver::with(|host| match host {
            "stuck" => {
                RELEASE.wait();
                Ok(Vec::new())
            }
            "known" => Ok(vec![([127, 0, 0, 1], 0).into()]),
            _ => Err(io::ErrorKind::NotFound.into()),
        });
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().build().unwrap();
        runtime.block_on(async {
            for _ in 0..2 * LOOKUPS_MAX {
                let given_up = timeout(Duration::ZERO, RESOLVER.resolve("stuck", 1));
                given_up.await.unwrap_err();
            }
            assert_eq!(RESOLVER.threads.available_permits(), LOOKUPS_MAX - 1);
            let found = RESOLVER.resolve("known", 7).await.unwrap();
            assert_eq!(found, [SocketAddr::from(([127, 0, 0, 1], 7))]);
            let error = RESOLVER.resolve("unknown", 7).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        });
        drop(runtime);
        RELEASE.wait();
    }
}
