//! Keys: the verbs, and the index of each answer.

use super::*;

#[test]
fn write_that_changes_nothing_keeps_the_index_and_tells_nobody() {
    let mut rig = Rig::consul();
    rig.done([set("a", "1")]);
    assert_eq!(rig.get("a").index, 2);
    let rows = rig.done([set("a", "1")]);
    assert!(matches!(&rows[..], [Row::Key(_, entry)] if entry.modify_index == 2));
    assert_eq!((rig.store.revision(), rig.store.changes().newest()), (2, 2));
    rig.done([set("a", "2"), set("b", "1"), set("a", "3")]);
    assert_eq!(rig.store.revision(), 3, "one entry has one index");
    let read = rig.tree("");
    let indexes = read.entries.iter();
    let indexes: Vec<_> = indexes
        .map(|(_, entry)| (entry.create_index, entry.modify_index))
        .collect();
    assert_eq!(indexes, [(2, 3), (3, 3)]);
    assert_eq!(read.entries[0].1.value, "3");
}

#[test]
fn comparison_takes_zero_for_absent_and_deletes_what_is_gone() {
    let mut rig = Rig::consul();
    rig.done([at(KeyVerb::Cas, "a", 0)]);
    assert_eq!(rig.refused(at(KeyVerb::Cas, "a", 0)), Why::OtherIndex);
    assert_eq!(rig.refused(at(KeyVerb::Cas, "b", 2)), Why::OtherIndex);
    assert_eq!(rig.refused(at(KeyVerb::DeleteCas, "a", 0)), Why::OtherIndex);
    assert_eq!(rig.done([at(KeyVerb::DeleteCas, "a", 2)]), []);
    assert_eq!(rig.done([at(KeyVerb::DeleteCas, "a", 2)]), []);
    assert_eq!(rig.store.revision(), 3);
}

#[test]
fn refused_list_changes_nothing_and_names_all_that_failed() {
    let mut rig = Rig::consul();
    rig.done([set("a", "1")]);
    let hash = rig.store.state_hash();
    let refusals = rig.run([
        set("b", "1"),
        key(KeyVerb::CheckNotExists, "b"),
        key(KeyVerb::Delete, "a"),
        key(KeyVerb::Get, "a"),
        at(KeyVerb::CheckIndex, "b", 9),
        by(KeyVerb::CheckSession, "b", "s"),
        by(KeyVerb::Lock, "b", "s"),
        by(KeyVerb::Unlock, "b", ""),
        set("", "1"),
    ]);
    let (current, wanted) = (String::new(), "s".to_owned());
    let expected = [
        (1, Why::Exists),
        (3, Why::Missing),
        (
            4,
            Why::NotAtIndex {
                current: 3,
                wanted: 9,
            },
        ),
        (5, Why::OtherHolder { current, wanted }),
        (6, Why::NoSession("s".to_owned())),
        (7, Why::NotHeld),
        (8, Why::Empty("key")),
    ];
    let expected = expected.map(|(operation, why)| Refusal { operation, why });
    assert_eq!(refusals, Err(expected.to_vec()));
    assert_eq!(
        (rig.get("a").entries.len(), rig.get("b").entries.len()),
        (1, 0)
    );
    let index = rig.store.revision();
    assert_eq!(index, 2);
    rig.done([set("a", "1")]);
    assert_ne!(rig.store.state_hash(), hash, "it has the applied index");
}

#[test]
fn tree_is_read_and_deleted_by_the_bytes_of_its_prefix() {
    let mut rig = Rig::consul();
    rig.done(["foo", "foo/a", "foo/a/b", "foo/c", "foobar", "fop"].map(|key| set(key, "1")));
    let names = |prefix: &str, separator: &str| {
        let query = KeyQuery::Names {
            prefix: bytes(prefix),
            separator: bytes(separator),
        };
        let read = rig.store.keys(&query).unwrap();
        let names = read.entries.into_iter().map(|(name, _)| name);
        names.collect::<Vec<_>>()
    };
    assert_eq!(names("foo", "/"), ["foo", "foo/", "foobar"]);
    assert_eq!(names("foo/", "/"), ["foo/a", "foo/a/", "foo/c"]);
    assert_eq!(names("foo/", "").len(), 3);
    assert_eq!(names("x", ""), [""; 0]);
    assert_eq!(rig.tree("foo").entries.len(), 5);
    rig.done([set("foo/d", "1"), key(KeyVerb::DeleteTree, "foo/")]);
    assert_eq!(rig.tree("").entries.len(), 3);
    let rows = rig.done([set("fo", "2"), key(KeyVerb::GetTree, "fo")]);
    assert_eq!(rows.len(), 1 + 4, "an operation sees those before it");
}

#[test]
fn names_skip_large_folders_and_their_index_rises_with_each_change_below_them() {
    let mut rig = Rig::consul();
    rig.done((0..200).map(|n| set(&format!("t/big/{n:03}"), "1")));
    rig.done(["t/a/1", "t/a/2", "t/big", "t/big0"].map(|key| set(key, "1")));
    rig.done([set("u", "1")]);
    // A short list reads at most 64 keys.
    let names = |rig: &Rig, prefix: &str, separator: &str| {
        let query = KeyQuery::Names {
            prefix: bytes(prefix),
            separator: bytes(separator),
        };
        let read = rig.store.few_keys(&query).unwrap().unwrap();
        let names = read.entries.into_iter().map(|(name, _)| name);
        (names.collect::<Vec<_>>(), read.index)
    };
    let (found, mut index) = names(&rig, "t/", "/");
    assert_eq!(found, ["t/a/", "t/big", "t/big/", "t/big0"]);
    assert_eq!(names(&rig, "", "/").0, ["t/", "u"]);
    assert_eq!(names(&rig, "t/b", "g/").0, ["t/big", "t/big/", "t/big0"]);
    assert_eq!(names(&rig, "t/a", "/").1, rig.tree("t/a").index);
    for change in [
        set("t/big/199", "2"),
        set("t/big/200", "1"),
        key(KeyVerb::DeleteTree, "t/big/1"),
        key(KeyVerb::DeleteTree, "t/big/0"),
    ] {
        rig.done([change]);
        let (now, next) = names(&rig, "t/", "/");
        assert!(now == found && next > index, "{now:?} at {next}");
        index = next;
    }
}

/// A removal leaves no row: without an index of its own a client that waits would see the index fall, or no change at all.
#[test]
fn removal_raises_the_index_of_absent_keys_and_trees() {
    let mut rig = Rig::consul();
    assert_eq!(rig.get("a").index, 1);
    rig.done([set("t/a", "1")]);
    rig.done([set("t/b", "1")]);
    rig.done([set("u", "1")]);
    assert_eq!((rig.tree("t/").index, rig.get("x").index), (3, 1));
    rig.done([key(KeyVerb::Delete, "t/b")]);
    assert_eq!((rig.tree("t/").index, rig.get("t/b").index), (5, 5));
    assert_eq!((rig.get("t/a").index, rig.get("u").index), (2, 4));
    rig.done([key(KeyVerb::Delete, "t/b")]);
    assert_eq!(rig.store.revision(), 5, "it was gone");
    let rig = Rig::consul_on(rig.engine);
    assert_eq!((rig.tree("t/").index, rig.get("t/b").index), (5, 5));
}

#[test]
fn too_long_key_is_refused_and_the_longest_one_can_be_held_and_delayed() {
    let mut rig = Rig::consul();
    let longest = "k".repeat(KEY_BYTES_MAX);
    let long = format!("{longest}k");
    assert_eq!(rig.refused(set(&long, "1")), Why::TooLong("key"));
    let session = Session {
        lock_delay: 1_000_000_000,
        ..session("s", "n")
    };
    rig.done([node("n"), Do::CreateSession(session)]);
    rig.done([by(KeyVerb::Lock, &longest, "s")]);
    rig.done([Do::DestroySession("s".to_owned()), set("a", "1")]);
    assert_eq!(rig.get(&longest).entries[0].1.session, "");
}

#[test]
fn operations_that_only_read_need_no_command() {
    let mut rig = Rig::consul();
    rig.done([set("a", "1"), node("n")]);
    let operations = |ops: Vec<Do>| {
        let operations = ops.into_iter().map(|op| Operation { op: Some(op) });
        Operations {
            operations: operations.collect(),
        }
    };
    let reads = vec![
        key(KeyVerb::Get, "a"),
        key(KeyVerb::GetOrEmpty, "b"),
        node_op(Verb::Get, "n", ""),
    ];
    let rows = rig.store.look(operations(reads)).unwrap().unwrap();
    assert!(matches!(&rows[0], Row::Key(_, entry) if entry.value == "1"));
    assert_eq!(rows[1], Row::Key(bytes("b"), Default::default()));
    assert!(matches!(&rows[2], Row::Node(node) if node.name == "n"));
    let refusals = rig.store.look(operations(vec![key(KeyVerb::Get, "b")]));
    assert_eq!(refusals.unwrap().unwrap_err()[0].why, Why::Missing);
    for write in [set("a", "2"), node("m"), Do::DestroySession(String::new())] {
        let answer = rig.store.look(operations(vec![write]));
        assert!(matches!(answer, Err(Error::Invalid(_))), "{answer:?}");
    }
}

#[test]
fn trees_of_one_list_are_bounded_together() {
    let mut rig = Rig::consul();
    let half = "x".repeat(33 << 20);
    rig.done([set("a/1", &half), set("b/1", &half)]);
    let tree = |name| key(KeyVerb::GetTree, name);
    assert_eq!(rig.done([tree("a")]).len(), 1);
    assert_eq!(rig.refused(tree("")), Why::TooLong("answer"));
    let both = rig.run([tree("a"), tree("b")]);
    assert_eq!(both.unwrap_err()[0].why, Why::TooLong("answer"));
    let one = rig.run([tree("a"), key(KeyVerb::Get, "b/1")]);
    assert_eq!(one.unwrap().len(), 2);
}
