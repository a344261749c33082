//! `--parked`: queries that wait for keys which nobody writes, while a server has other work.

use std::io::Write;
use std::net::TcpStream;

use serde::Serialize;
use tokio::runtime::Runtime;

use super::consul::{Consul, WAITING};
use super::http1;
use super::load::runtime;
use super::procs;
use super::target::Target;
use flotilla_cli_common::failure::Failure;
use flotilla_cli_common::files;

/// Files that this process has open beside those connections.
const OTHER_FILES: u64 = 64;

/// Queries that wait, each for a key of its own and on its own connection. They end with it.
pub(super) struct Parked {
    runtime: Runtime,
    consul: Consul,
    sockets: Vec<TcpStream>,
    /// Queries of others.
    before: u64,
    cost: Cost,
}

/// What they take.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Cost {
    pub(super) queries: u32,
    /// Memory that the server took when they came, for each. It may have had some already, of an earlier round.
    pub(super) kib_each: Option<f64>,
}

impl Parked {
    /// Sends as many as the target asks for, and returns once the server says that all wait.
    pub(super) fn begin(target: &Target) -> Result<Option<Self>, Failure> {
        let (count, url) = (target.parked, &target.urls[0]);
        if count == 0 {
            return Ok(None);
        }
        // One that stays too low is told below.
        let _ = files::raise_limit();
        if let Some(limit) = files::limit()
            && limit < u64::from(count) + OTHER_FILES
        {
            return Err(Failure::Failed(format!(
                "the limit of open files is {limit}, too low for --parked {count}: raise the limit with `ulimit -n`"
            )));
        }
        let runtime = runtime()?;
        let key = |n: u32| format!("/v1/kv/flotilla-bench-parked/{n}");
        let (consul, before, index) = runtime.block_on(async {
            let consul = Consul::open(url).await?;
            let before = consul.gauge(WAITING).await?;
            let index = consul.get(&key(0)).await?.index;
            Ok::<_, Failure>((consul, before, index))
        })?;
        let resident = || -> Result<f64, Failure> {
            let memory = procs::memory(&target.pids)?;
            Ok(memory.resident_kib as f64)
        };
        let free = resident()?;
        let address = http1::address(url)?;
        let park = |n: u32| {
            let mut socket = TcpStream::connect(&address)?;
            let query = format!("{}?index={index}&wait=10m", key(n));
            socket.write_all(&http1::get(query))?;
            Ok(socket)
        };
        let sockets: std::io::Result<Vec<TcpStream>> = (0..count).map(park).collect();
        let sockets = sockets
            .map_err(|error| Failure::failed(format!("sending {count} queries to {url}"), error))?;
        let all = before + u64::from(count);
        runtime.block_on(consul.until_waiting(|waiting| waiting >= all))?;
        let taken = (resident()? - free) / f64::from(count);
        let cost = Cost {
            queries: count,
            kib_each: (!target.pids.is_empty()).then_some(taken),
        };
        Ok(Some(Self {
            runtime,
            consul,
            sockets,
            before,
            cost,
        }))
    }

    /// Ends them. Fails if one did not wait to the end.
    pub(super) fn end(self) -> Result<Cost, Failure> {
        let all = self.before + u64::from(self.cost.queries);
        let waiting = self.runtime.block_on(self.consul.gauge(WAITING))?;
        if waiting < all {
            return Err(Failure::Failed(format!(
                "{} of {} blocking queries returned early, although their keys were not written",
                all - waiting,
                self.cost.queries
            )));
        }
        drop(self.sockets);
        // The next round is to be without them.
        let before = self.before;
        let gone = self.consul.until_waiting(|waiting| waiting <= before);
        self.runtime.block_on(gone)?;
        Ok(self.cost)
    }
}
