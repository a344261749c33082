//! More connections than the process may have files: the data's own files are there first.

use std::net::TcpStream;

use flotilla_etcd::pb::etcdserverpb::kv_client::KvClient;
use flotilla_tests::cluster::Client;
use flotilla_tests::process::{PATIENCE, Server, Setup, block_on};

use super::{World, put_request};
use crate::binary;

/// As the program, with a limit of open files.
fn limited(files: u32, data: &std::path::Path) -> Setup {
    let mut setup = Setup::new(binary(), data);
    let script = format!("ulimit -n {files} && exec \"$0\" \"$@\"");
    let program = std::mem::take(&mut setup.program);
    setup.program = ["sh".to_owned(), "-c".to_owned(), script]
        .into_iter()
        .chain(program)
        .collect();
    setup
}

#[test]
fn leaked_connections_leave_files_to_the_data_and_their_end_lets_others_in() {
    let dir = tempfile::tempdir().unwrap();
    let server = limited(160, &dir.path().join("data")).start();
    block_on(async {
        let kv = KvClient::new(server.channel().await);
        let mut world = World {
            server,
            kv,
            _dir: dir,
        };
        world.serves().await;
        let address = world.server.url().trim_start_matches("http://").to_owned();
        let leaked: Vec<_> = (0..400)
            .map(|_| TcpStream::connect(&address).unwrap())
            .collect();
        world
            .server
            .wait_for_line("new connections wait until others close");
        // Segments of the log and tables of the engine are made meanwhile.
        world.fill(60, 1 << 20, 60).await;
        drop(leaked);
        let late = world.server.channel();
        let mut late = KvClient::new(tokio::time::timeout(PATIENCE, late).await.unwrap());
        late.put(put_request("late", b"welcome".to_vec()))
            .await
            .unwrap();
        assert!(!world.server.log().contains("ERROR"), "{}", world.server);
    });
}

#[test]
fn start_with_few_files_says_what_to_raise_and_is_refused_where_nobody_could_be_served() {
    let dir = tempfile::tempdir().unwrap();
    let told = |server: &Server, files: u32| {
        let limit = format!("limit of open files is {files},");
        for part in [&limit, "ulimit -n", "LimitNOFILE"] {
            server.wait_for_line(part);
        }
    };
    for files in [100, 88] {
        let server = limited(files, &dir.path().join("data")).start();
        told(&server, files);
        Client::new(server.url(), PATIENCE)
            .put("key", "value")
            .unwrap();
    }
    let mut server = limited(40, &dir.path().join("data")).spawn();
    assert_eq!(server.wait_exit().code(), Some(1), "{server}");
    told(&server, 40);
}
