//! Nodes, services, checks and documents, and which answers a change of one of them is a change of.

use super::*;

/// Three nodes: web on the first two, db on the third.
fn filled() -> Rig {
    let mut rig = Rig::consul();
    rig.done([node("a"), node("b"), node("c")]);
    rig.done([
        service("a", "web-1", "web", &["v1"]),
        service("b", "web-2", "web", &["v1"]),
    ]);
    rig.done([service("c", "db", "db", &[]), check("a", "up", "", PASSING)]);
    rig.done([check("b", "http", "web-2", PASSING)]);
    rig
}

const fn none() -> [Subject; 0] {
    []
}

fn of(service: &str) -> Subject {
    Subject::Service(service.to_owned())
}

fn on(node: &str) -> Subject {
    Subject::Node(node.to_owned())
}

/// Each change raises the index of the answers that it changes, and of no other one; those who wait for them hear of it, and nobody else.
#[test]
fn change_raises_the_indexes_of_its_answers_alone() {
    use Subject::{Checks, Nodes, ServiceNames, Sessions};
    let definitions = || Subject::Documents(Kind::Definition);
    let all = [
        Nodes,
        ServiceNames,
        Checks,
        Sessions,
        definitions(),
        on("a"),
        on("b"),
        on("c"),
        of("web"),
        of("db"),
    ];
    let cases: Vec<(&str, Vec<Do>, Vec<Subject>)> = vec![
        ("nothing new", vec![node("a")], none().to_vec()),
        (
            "address of a node",
            vec![node_op(Verb::Set, "a", "10.0.0.2")],
            vec![Nodes, on("a"), of("web")],
        ),
        (
            "check of a node",
            vec![check("c", "up", "", PASSING)],
            vec![Checks, on("c"), of("db")],
        ),
        (
            "check of a service",
            vec![check("b", "http", "web-2", CRITICAL)],
            vec![Checks, on("b"), of("web")],
        ),
        (
            "another instance with known tags",
            vec![service("c", "web-3", "web", &["v1"])],
            vec![on("c"), of("web")],
        ),
        (
            "a tag that another instance has",
            vec![service("a", "web-1", "web", &["v1", "v1"])],
            vec![on("a"), of("web")],
        ),
        (
            "a new tag",
            vec![service("a", "web-1", "web", &["v1", "v2"])],
            vec![ServiceNames, on("a"), of("web")],
        ),
        (
            "tags that reach a check",
            vec![service("b", "web-2", "web", &["v1", "v1"])],
            vec![Checks, on("b"), of("web")],
        ),
        (
            "one of two instances",
            vec![service_op(Verb::Delete, "a", "web-1", "", &[])],
            vec![on("a"), of("web")],
        ),
        (
            "the only instance",
            vec![service_op(Verb::Delete, "c", "db", "", &[])],
            vec![ServiceNames, on("c"), of("db")],
        ),
        (
            "another name",
            vec![service("c", "db", "store", &[])],
            vec![ServiceNames, on("c"), of("db")],
        ),
        (
            "a session",
            vec![Do::CreateSession(session("s", "a"))],
            vec![Sessions, on("a")],
        ),
        (
            "a document",
            vec![document_op(Verb::Set, Kind::Definition, "d", "1", "")],
            vec![definitions()],
        ),
        (
            "a node with all on it",
            vec![node_op(Verb::Delete, "b", "")],
            vec![Nodes, Checks, on("b"), of("web")],
        ),
    ];
    for (what, ops, expected) in cases {
        let mut rig = filled();
        let before = rig.store.catalog();
        let at = before.index();
        rig.done(ops);
        let after = rig.store.catalog();
        for subject in &all {
            let (index, now) = (before.index_of(subject), after.index_of(subject));
            let is_expected = expected.contains(subject);
            assert_eq!(
                now > index,
                is_expected,
                "{what}: {subject:?} {index} {now}"
            );
            let heard = rig.store.changes().changed_since(subject, at);
            assert_eq!(heard, Some(is_expected), "{what}: {subject:?}");
        }
        let again = Rig::consul_on(rig.engine).store.catalog();
        for subject in &all {
            let (index, now) = (after.index_of(subject), again.index_of(subject));
            assert_eq!(index, now, "{what}: {subject:?} after a restart");
        }
    }
}

#[test]
fn service_that_comes_back_has_a_higher_index_than_its_absence() {
    let mut rig = filled();
    let mut last = rig.index_of(&of("db"));
    for _ in 0..3 {
        for op in [
            service_op(Verb::Delete, "c", "db", "", &[]),
            service("c", "db", "db", &[]),
        ] {
            rig.done([op]);
            let now = rig.index_of(&of("db"));
            assert!(now > last);
            last = now;
            rig.done([set("a", "1"), key(KeyVerb::Delete, "a")]);
            assert_eq!(rig.index_of(&of("db")), last);
        }
    }
}

#[test]
fn rows_need_what_they_stand_on() {
    let mut rig = filled();
    assert_eq!(
        rig.refused(service("x", "w", "w", &[])),
        Why::NoNode("x".into())
    );
    assert_eq!(
        rig.refused(check("x", "up", "", "")),
        Why::NoNode("x".into())
    );
    assert_eq!(
        rig.refused(check("a", "c", "db", "")),
        Why::NoService("db".into())
    );
    assert_eq!(
        rig.refused(service("a", "", "w", &[])),
        Why::Empty("service")
    );
    assert_eq!(rig.refused(service("a", "w", "", &[])), Why::Empty("name"));
    assert_eq!(rig.refused(node("")), Why::Empty("node"));
    let long = "n".repeat(16_001);
    assert_eq!(rig.refused(node(&long)), Why::TooLong("node"));
    for get in [
        node_op(Verb::Get, "x", ""),
        service_op(Verb::Get, "a", "x", "", &[]),
        check_op(Verb::Get, "a", "x", "", ""),
        document_op(Verb::Get, Kind::Event, "x", "", ""),
    ] {
        assert_eq!(rig.refused(get), Why::Missing);
    }
}

#[test]
fn id_belongs_to_one_node_in_any_case() {
    let mut rig = Rig::consul();
    let with_id = |name: &str, id: &str| {
        let node = Node {
            name: name.to_owned(),
            id: id.to_owned(),
            ..Node::default()
        };
        Do::Node(NodeOperation {
            verb: Verb::Set.into(),
            node: Some(node),
        })
    };
    rig.done([with_id("a", "AB-1")]);
    let taken = Why::NodeIdTaken {
        id: "ab-1".to_owned(),
        node: "a".to_owned(),
    };
    assert_eq!(rig.refused(with_id("b", "ab-1")), taken);
    rig.done([with_id("a", "ab-2"), with_id("b", "ab-1")]);
    rig.done([node_op(Verb::Delete, "b", ""), with_id("c", "ab-1")]);
}

#[test]
fn rows_are_compared_with_their_modify_index() {
    let mut rig = Rig::consul();
    let at = |verb: Verb, address: &str, modify_index: u64| {
        let Do::Node(mut op) = node_op(verb, "n", address) else {
            unreachable!();
        };
        op.node.as_mut().unwrap().modify_index = modify_index;
        Do::Node(op)
    };
    assert_eq!(rig.refused(at(Verb::Cas, "1", 1)), Why::OtherIndex);
    rig.done([at(Verb::Cas, "1", 0)]);
    assert_eq!(rig.refused(at(Verb::Cas, "2", 0)), Why::OtherIndex);
    rig.done([at(Verb::Cas, "2", 2)]);
    assert_eq!(rig.refused(at(Verb::DeleteCas, "", 2)), Why::OtherIndex);
    rig.done([at(Verb::DeleteCas, "", 3)]);
    rig.done([at(Verb::DeleteCas, "", 3)]);
    assert_eq!(rig.store.revision(), 4);
}

#[test]
fn check_has_the_name_and_the_tags_of_its_service() {
    let mut rig = filled();
    let found = |rig: &Rig| Arc::clone(rig.store.catalog().check("b", "http").unwrap());
    assert_eq!(found(&rig).service_name, "web");
    assert_eq!(found(&rig).service_tags, ["v1"]);
    rig.done([service("b", "web-2", "shop", &["v2"])]);
    assert_eq!(found(&rig).service_name, "shop");
    assert_eq!(found(&rig).service_tags, ["v2"]);
    assert_eq!(found(&rig).modify_index, 6);
    let rows = rig.done([check("a", "new", "", "")]);
    assert!(matches!(&rows[..], [Row::Check(check)] if check.status == CRITICAL));
}

#[test]
fn definition_goes_with_its_service_and_its_check() {
    let mut rig = filled();
    let definition = |name| document_op(Verb::Set, Kind::Definition, name, "1", "");
    let names = ["b\0sweb-2", "b\0chttp", "b\0sother", "a\0cup"];
    rig.done(names.map(definition));
    rig.done([service_op(Verb::Delete, "b", "web-2", "", &[])]);
    let catalog = rig.store.catalog();
    let left = catalog.documents(Kind::Definition);
    let left: Vec<_> = left.map(|document| document.name.clone()).collect();
    assert_eq!(left, ["a\0cup", "b\0sother"]);
}

#[test]
fn full_catalog_takes_no_more_and_lets_go() {
    let mut rig = Rig::consul();
    let body = "x".repeat(25_000_000);
    let event = |n: usize| document_op(Verb::Set, Kind::Event, &n.to_string(), &body, "");
    rig.done([node("n"), check("n", "up", "", PASSING)]);
    let fits = (0..).take_while(|n| rig.run([event(*n)]).is_ok()).count();
    assert_eq!(fits, 10);
    assert_eq!(rig.refused(event(99)), Why::Full);
    rig.done([check("n", "up", "", CRITICAL), set("a", &body)]);
    rig.done([document_op(Verb::Delete, Kind::Event, "3", "", "")]);
    rig.done([event(99)]);
}

#[test]
fn names_of_services_have_the_tags_of_all_instances() {
    let mut rig = filled();
    rig.done([service("a", "web-1", "web", &["v2", "v0"])]);
    let catalog = rig.store.catalog();
    let names = catalog.service_names();
    let names = names
        .into_iter()
        .map(|(name, tags)| (name, Vec::from_iter(tags)));
    let names: Vec<_> = names.collect();
    assert_eq!(names, [("db", vec![]), ("web", vec!["v0", "v1", "v2"])]);
}
