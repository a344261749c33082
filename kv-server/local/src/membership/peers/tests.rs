//! The encoding of `PEERS`.

use std::sync::Arc;

use raft_log::vfs::RealFs;

use super::*;

/// As commit eb54525 wrote them, which took such URLs from its flags and then could not start again.
#[test]
fn book_with_blanks_in_its_urls_is_read_and_written_again_as_it_was() {
    let line = "member 0000000000000007 store - urls http://my host:1,http://b:1 name a name \n";
    let old = text::seal(KIND, line);
    let content = decode(old.as_bytes(), Path::new(FILE_NAME)).unwrap();
    let peer = &content.peers[&NodeId(7)];
    assert_eq!(peer.peer_urls, ["http://my host:1", "http://b:1"]);
    assert_eq!(peer.name, "a name ");
    assert_eq!(encode(&content), old);
}

#[test]
fn damaged_book_is_refused() {
    let members = [InitialMember {
        id: NodeId(7),
        name: "one".to_owned(),
        peer_urls: vec!["http://a:1".to_owned()],
    }];
    let dir = tempfile::tempdir().unwrap();
    let vfs: SharedVfs = Arc::new(RealFs::default());
    let book = PeerBook::create(&vfs, dir.path(), &members).unwrap();
    let mut changed = book.lock().clone();
    (changed.peers.values_mut())
        .for_each(|peer| (peer.store, peer.incarnation) = (Some(StoreId(70)), 1));
    book.change(&mut book.lock(), changed).unwrap();
    let path = dir.path().join(FILE_NAME);
    let good = text::read(vfs.as_ref(), &path, FILE_BYTES_MAX)
        .unwrap()
        .unwrap();
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&bad, &path).is_err(), "bit {bit}");
    }
}
