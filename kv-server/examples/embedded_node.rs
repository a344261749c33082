//! A program with a store and a log of its own: a shop that keeps its stock as an etcd would, and writes each day into a journal.
//! It ends and starts again, and both are there.
//!
//! Every call and every field here was released: a change that this file does not survive breaks the programs of others.
//!
//! `cargo run -p kv-server --example embedded_node`
#![expect(clippy::print_stdout, reason = "an example shows what it does")]

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use kv_server::api::{Api, ApiOptions, EtcdApi, ScanPool};
use kv_server::node::{
    ChangeRules, InitialCluster, InitialState, Node, NodeConfig, Observers, UpkeepConfig,
};
use kv_server::pb::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
};
use raft_log::vfs::RealFs;
use raft_log::{
    Base, Entry, EntryKind, GroupId, Index, Log, LogOptions, Record, StoreId, Term, WriteBatch,
};

const JOURNAL: GroupId = GroupId(1);

/// Adds a line to the journal, and reads all of it.
fn write_down(dir: &Path, line: String) -> Result<Vec<Bytes>, Box<dyn Error>> {
    let options = LogOptions::new(dir, StoreId(0x5409));
    let (log, _report) = Log::open(Arc::new(RealFs::new()), options)?;
    let mut batch = WriteBatch::new();
    let next = match log.group(JOURNAL) {
        Some(group) => Index(group.last_index.0 + 1),
        None => {
            batch.push(JOURNAL, Record::Compact(Base::default()));
            Index(1)
        }
    };
    let entry = Entry {
        index: next,
        term: Term(1),
        kind: EntryKind::Normal,
        payload: line.into(),
    };
    batch.push(JOURNAL, Record::Entries(vec![entry]));
    let ticket = log.submit(batch)?;
    log.wait(ticket)?;
    let lines = log.entries(JOURNAL, Index(1)..Index(next.0 + 1), usize::MAX)?;
    log.close()?;
    Ok(lines.into_iter().map(|entry| entry.payload).collect())
}

/// A member of a cluster of one. Nobody connects to it, so that its URL is only its name.
fn config(dir: &Path) -> NodeConfig {
    let urls = vec!["http://127.0.0.1:1".to_owned()];
    NodeConfig {
        data_dir: dir.to_owned(),
        name: "shop".to_owned(),
        initial: InitialCluster::of_one("shop", &urls),
        initial_state: InitialState::New,
        initial_token: "shop".to_owned(),
        peer_urls: urls,
        heartbeat_ms: 100,
        election_ms: 1_000,
        snapshot_entries: 10_000,
        change_rules: ChangeRules::default(),
        accept_suspect_tail: false,
        upkeep: UpkeepConfig::default(),
        peer_tls: None,
        ..NodeConfig::default()
    }
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        ..PutRequest::default()
    }
}

/// Opens the store, takes in what arrived on that day, and says all that is there.
async fn open_shop(dir: &Path, day: &str) -> Result<Vec<String>, Box<dyn Error>> {
    let observers = Observers {
        sync: Arc::new(|_took| ()),
        flush: Arc::new(|_took| ()),
    };
    let failed = Box::new(|error: &str| println!("the store stopped: {error}"));
    let node = Node::start(&config(dir), failed, observers)?;
    if !node.wait_until_serving()? {
        return Err("the store was stopped before it served".into());
    }
    let front = node.front();
    let options = ApiOptions::new(front.cluster, front.member);
    let scans = Arc::new(ScanPool::start("flotilla-scan", 2, 64)?);
    let api = EtcdApi::new(front.replica, Arc::new(front.view), scans, options)
        .with_key_readers(front.keyspace.readers);

    // One after the other, or several at once, all or none of them.
    let lamps = put(&format!("stock/lamps/{day}"), "10");
    api.put(lamps).await.map_err(|error| error.to_string())?;
    let both = ["chairs", "tables"].map(|what| RequestOp {
        request: Some(Request::RequestPut(put(
            &format!("stock/{what}/{day}"),
            "2",
        ))),
    });
    let txn = TxnRequest {
        success: both.into(),
        ..TxnRequest::default()
    };
    api.txn(txn).await.map_err(|error| error.to_string())?;

    let all = RangeRequest {
        key: "stock/".into(),
        range_end: "stock0".into(),
        ..RangeRequest::default()
    };
    let found = api.range(all).await.map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pairs = found.kvs.iter();
    let stock = pairs.map(|kv| format!("{}: {}", text(&kv.key), text(&kv.value)));
    let stock = stock.collect();
    drop(api);
    node.stop()?;
    Ok(stock)
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()?;
    for (day, days) in [("monday", 1), ("tuesday", 2)] {
        let stock = runtime.block_on(open_shop(&dir.path().join("store"), day))?;
        println!("{day}: {stock:?}");
        assert_eq!(stock.len(), 3 * days);
        let journal = write_down(&dir.path().join("journal"), format!("open on {day}"))?;
        println!("journal: {journal:?}");
        assert_eq!(journal.len(), days);
    }
    Ok(())
}

#[test]
fn example_runs() {
    main().expect("an example works");
}
