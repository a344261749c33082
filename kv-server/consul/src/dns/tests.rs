//! Questions to a small catalog, as messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_keyspace::consul::{Catalog, Check, Document, Kind, Node, Row, Service};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::message::{Way, answer};
use super::*;

const FAR: Way = Way::Udp { is_local: false };

pub(super) fn node(name: &str, address: &str) -> Row {
    let (name, address) = (name.to_owned(), address.to_owned());
    Row::Node(Arc::new(Node {
        name,
        address,
        ..Node::default()
    }))
}

fn service(node: &str, id: &str, name: &str, change: impl Fn(&mut Service)) -> Row {
    let mut service = Service {
        node: node.to_owned(),
        id: id.to_owned(),
        name: name.to_owned(),
        port: 80,
        weight_passing: 1,
        weight_warning: 1,
        ..Service::default()
    };
    change(&mut service);
    Row::Service(Arc::new(service))
}

fn check(node: &str, service_id: &str, status: &str) -> Row {
    Row::Check(Arc::new(Check {
        node: node.to_owned(),
        id: format!("of-{service_id}"),
        service_id: service_id.to_owned(),
        status: status.to_owned(),
        ..Check::default()
    }))
}

fn query(body: &str) -> Row {
    let id = serde_json::from_str::<serde_json::Value>(body).unwrap()["ID"].to_string();
    Row::Document(Arc::new(Document {
        kind: Kind::PreparedQuery as i32,
        name: id.into(),
        body: body.to_owned().into(),
        ..Document::default()
    }))
}

fn rows() -> Vec<Row> {
    let mut tagged = node("n1", "10.0.0.1");
    if let Row::Node(node) = &mut tagged {
        let node = Arc::get_mut(node).unwrap();
        node.meta.insert("a=b".into(), "c".into());
        node.meta.insert("rfc1035-x".into(), "y".repeat(300));
    }
    vec![
        tagged,
        node("N2.lan", "fd00::2"),
        node("n3", "host.example"),
        service("n1", "consul", "consul", |_| {}),
        service("n1", "web", "web", |service| {
            service.tags = vec!["Blue".into()]
        }),
        service("N2.lan", "web", "web", |service| service.weight_warning = 7),
        check("N2.lan", "web", "warning"),
        service("n3", "web", "web", |service| {
            service.address = "10.0.0.3".into()
        }),
        service("n3", "web2", "web", |service| {
            service.address = "10.0.0.4".into()
        }),
        check("n3", "web2", "critical"),
        service("n3", "far", "Far", |_| {}),
        service("n1", "down", "down", |_| {}),
        check("n1", "down", "critical"),
        query(
            r#"{"ID":"q1","Name":"blue","Service":{"Service":"web","Tags":["blue"]},"DNS":{"TTL":"1m"}}"#,
        ),
        query(
            r#"{"ID":"q2","Name":"not-","Template":{"Type":"name_prefix_match"},
            "Service":{"Service":"${name.suffix}","Tags":["!blue"],"OnlyPassing":true}}"#,
        ),
        query(r#"{"ID":"q3","Name":"other","Service":{"Service":"db","Failover":{"NearestN":1}}}"#),
    ]
}

fn resolver(rows: Vec<Row>) -> Resolver {
    let mut options = Options::new("dc1", "n1");
    options
        .service_ttl
        .insert("w*".into(), Duration::from_secs(5));
    options
        .service_ttl
        .insert("*".into(), Duration::from_secs(9));
    let other = [node("m1", "10.1.0.1"), service("m1", "db", "db", |_| {})];
    let catalogs = BTreeMap::from([
        ("dc1".to_owned(), Arc::new(Catalog::with(rows))),
        ("dc2".to_owned(), Arc::new(Catalog::with(other))),
    ]);
    Resolver::of(options, catalogs)
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn ask(resolver: &Resolver, question: &Message, way: Way) -> (Message, usize) {
    let mut random = StdRng::seed_from_u64(1);
    let answer = answer(resolver, &question.to_vec().unwrap(), way, &mut random).unwrap();
    let message = Message::from_vec(&answer).unwrap();
    assert_eq!(message.id, question.id);
    (message, answer.len())
}

/// The code, and each record with its section's letter, in order.
fn shown(resolver: &Resolver, name: &str, kind: RecordType) -> (ResponseCode, Vec<String>) {
    let (message, _) = ask(resolver, &question(name, kind), Way::Tcp);
    let sections = [("", &message.answers), ("+", &message.additionals)];
    let text = |(letter, records): (&str, &Vec<hickory_proto::rr::Record>)| {
        let text = |record: &hickory_proto::rr::Record| format!("{letter}{record}");
        records.iter().map(text).collect::<Vec<_>>()
    };
    let mut records: Vec<String> = sections.into_iter().flat_map(text).collect();
    records.sort();
    assert_eq!(
        message.answers.is_empty(),
        !message.authorities.is_empty(),
        "{name}"
    );
    (message.response_code, records)
}

#[test]
fn names_are_answered_with_their_records() {
    use RecordType::{A, AAAA, ANY, MX, NS, PTR, SOA, SRV, TXT};
    let resolver = resolver(rows());
    let long = format!(
        "n1.node.consul. 0 IN TXT {}{}",
        "y".repeat(255),
        "y".repeat(45)
    );
    let soa = "consul. 0 IN SOA ns.consul. hostmaster.consul. 1 3600 600 86400 0";
    let cases: Vec<(&str, RecordType, Vec<&str>)> = vec![
        (
            "n1.node.consul.",
            A,
            vec!["n1.node.consul. 0 IN A 10.0.0.1"],
        ),
        (
            "N1.NODE.dc1.CONSUL.",
            A,
            vec!["N1.NODE.dc1.CONSUL. 0 IN A 10.0.0.1"],
        ),
        (
            "m1.node.dc2.dc.consul.",
            A,
            vec!["m1.node.dc2.dc.consul. 0 IN A 10.1.0.1"],
        ),
        (
            "n2.lan.node.consul.",
            ANY,
            vec!["n2.lan.node.consul. 0 IN AAAA fd00::2"],
        ),
        (
            "n3.node.consul.",
            A,
            vec!["n3.node.consul. 0 IN CNAME host.example."],
        ),
        (
            "n1.node.consul.",
            TXT,
            vec!["n1.node.consul. 0 IN TXT a`=b=c", &long],
        ),
        ("n1.node.consul.", MX, vec![]),
        (
            "web.service.consul.",
            A,
            vec![
                "web.service.consul. 5 IN A 10.0.0.1",
                "web.service.consul. 5 IN A 10.0.0.3",
            ],
        ),
        (
            "web.service.consul.",
            AAAA,
            vec!["web.service.consul. 5 IN AAAA fd00::2"],
        ),
        (
            "blue.web.service.consul.",
            A,
            vec!["blue.web.service.consul. 5 IN A 10.0.0.1"],
        ),
        (
            "far.service.consul.",
            A,
            vec!["far.service.consul. 9 IN CNAME host.example."],
        ),
        (
            "_web._tcp.consul.",
            SRV,
            vec![
                "+0a000003.addr.dc1.consul. 5 IN A 10.0.0.3",
                "+N2.lan.node.dc1.consul. 5 IN AAAA fd00::2",
                "+n1.node.dc1.consul. 5 IN A 10.0.0.1",
                "_web._tcp.consul. 5 IN SRV 1 1 80 0a000003.addr.dc1.consul.",
                "_web._tcp.consul. 5 IN SRV 1 1 80 n1.node.dc1.consul.",
                "_web._tcp.consul. 5 IN SRV 1 7 80 N2.lan.node.dc1.consul.",
            ],
        ),
        (
            "blue.query.consul.",
            A,
            vec!["blue.query.consul. 60 IN A 10.0.0.1"],
        ),
        (
            "not-web.query.consul.",
            A,
            vec!["not-web.query.consul. 5 IN A 10.0.0.3"],
        ),
        (
            "other.query.consul.",
            SRV,
            vec![
                "+m1.node.dc2.consul. 9 IN A 10.1.0.1",
                "other.query.consul. 9 IN SRV 1 1 80 m1.node.dc2.consul.",
            ],
        ),
        (
            "0a000102.addr.consul.",
            A,
            vec!["0a000102.addr.consul. 0 IN A 10.0.1.2"],
        ),
        ("0a000102.addr.consul.", AAAA, vec![]),
        (
            "1.0.0.10.in-addr.arpa.",
            PTR,
            vec!["1.0.0.10.in-addr.arpa. 0 IN PTR n1.node.dc1.consul."],
        ),
        (
            "3.0.0.10.in-addr.arpa.",
            PTR,
            vec!["3.0.0.10.in-addr.arpa. 0 IN PTR web.service.dc1.consul."],
        ),
        ("consul.", SOA, vec![soa]),
        (
            "consul.",
            NS,
            vec![
                "+n1.node.dc1.consul. 0 IN A 10.0.0.1",
                "consul. 0 IN NS n1.node.dc1.consul.",
            ],
        ),
        ("ns.consul.", A, vec!["ns.consul. 0 IN A 10.0.0.1"]),
    ];
    for (name, kind, mut expected) in cases {
        expected.sort_unstable();
        let (code, records) = shown(&resolver, name, kind);
        assert_eq!(records, expected, "{name} {kind}");
        assert_eq!(code, ResponseCode::NoError, "{name} {kind}");
    }
}

#[test]
fn names_of_nothing_do_not_exist_and_foreign_ones_are_refused() {
    let resolver = resolver(rows());
    for name in [
        "x.node.consul.",
        "n1.node.dc9.consul.",
        "down.service.consul.",
        "green.web.service.consul.",
        "x.query.consul.",
        "not-x.query.consul.",
        "x.consul.",
    ] {
        let (message, _) = ask(&resolver, &question(name, RecordType::A), FAR);
        assert_eq!(message.response_code, ResponseCode::NXDomain, "{name}");
        assert_eq!(message.authorities.len(), 1, "{name}");
        assert!(message.authoritative);
    }
    let (message, _) = ask(&resolver, &question("example.", RecordType::A), FAR);
    assert_eq!(message.response_code, ResponseCode::Refused);
    assert!(message.authorities.is_empty() && !message.authoritative);
}

#[test]
fn answer_is_as_large_as_the_client_takes_and_says_when_it_is_cut() {
    let many = (0..1_500).flat_map(|n| {
        let name = format!("node-{n}");
        let address = format!("10.1.{}.{}", n / 250, n % 250);
        [node(&name, &address), service(&name, "web", "web", |_| {})]
    });
    let resolver = resolver(many.collect());
    for kind in [RecordType::A, RecordType::SRV] {
        let mut asked = question("web.service.consul.", kind);
        let (plain, size) = ask(&resolver, &asked, FAR);
        assert!(
            plain.truncation && plain.answers.len() == 3 && size <= 512,
            "{kind}"
        );
        let (tcp, size) = ask(&resolver, &asked, Way::Tcp);
        assert_eq!(tcp.truncation, kind == RecordType::SRV, "{size}");
        assert!(tcp.answers.len() > 900 && tcp.edns.is_none());
        for (way, payload, max) in [
            (FAR, 100, 512),
            (FAR, 1_000, 1_000),
            (FAR, 65_535, 1_232),
            (Way::Udp { is_local: true }, 8_000, 8_000),
        ] {
            let mut edns = Edns::new();
            edns.set_max_payload(payload);
            asked.edns = Some(edns);
            let (message, size) = ask(&resolver, &asked, way);
            assert!(message.truncation && message.edns.is_some());
            assert!((max - 100..=max).contains(&size), "{kind}: {size} of {max}");
        }
    }
}

#[test]
fn message_that_is_no_plain_question_gets_its_error() {
    let resolver = resolver(rows());
    let code = |change: fn(&mut Message)| {
        let mut message = question("n1.node.consul.", RecordType::A);
        change(&mut message);
        ask(&resolver, &message, FAR).0.response_code
    };
    assert_eq!(code(|_| {}), ResponseCode::NoError);
    let again = |message: &mut Message| message.queries.push(message.queries[0].clone());
    assert_eq!(code(again), ResponseCode::FormErr);
    assert_eq!(
        code(|message| message.queries.clear()),
        ResponseCode::FormErr
    );
    let transfer = |message: &mut Message| message.queries[0].query_type = RecordType::AXFR;
    assert_eq!(code(transfer), ResponseCode::NotImp);
    let chaos = |message: &mut Message| message.queries[0].query_class = DNSClass::CH;
    assert_eq!(code(chaos), ResponseCode::Refused);
    assert_eq!(
        code(|message| message.metadata.op_code = OpCode::Notify),
        ResponseCode::NotImp
    );
    let newer = |message: &mut Message| {
        let mut edns = Edns::new();
        edns.set_version(1);
        message.edns = Some(edns);
    };
    // The number is also that of another code.
    assert_eq!(u16::from(code(newer)), u16::from(ResponseCode::BADVERS));

    let mut random = StdRng::seed_from_u64(1);
    let mut bytes = question("n1.node.consul.", RecordType::A).to_vec().unwrap();
    let wrong = answer(&resolver, &bytes[..20], FAR, &mut random).unwrap();
    assert_eq!(
        Message::from_vec(&wrong).unwrap().response_code,
        ResponseCode::FormErr
    );
    assert_eq!(answer(&resolver, &bytes[..11], FAR, &mut random), None);
    bytes[2] |= 0x80;
    assert_eq!(
        answer(&resolver, &bytes, FAR, &mut random),
        None,
        "it is an answer"
    );
}

proptest! {
    #[test]
    fn any_message_is_survived(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        at in 0_usize..60,
        cut in 0_usize..60,
    ) {
        let resolver = resolver(rows());
        let mut random = StdRng::seed_from_u64(1);
        let mut asked = question("_web._tcp.service.consul.", RecordType::SRV);
        asked.edns = Some(Edns::new());
        let mut message = asked.to_vec().unwrap();
        let at = at.min(message.len());
        let end = (at + cut).min(message.len());
        message.splice(at..end, bytes.iter().copied());
        for message in [&bytes, &message] {
            if let Some(answer) = answer(&resolver, message, FAR, &mut random) {
                prop_assert!(answer.len() <= 1_232);
                prop_assert!(Message::from_vec(&answer).is_ok());
            }
        }
    }
}

#[test]
fn service_in_two_spellings_resolves_to_all_instances() {
    let mut rows = rows();
    rows.push(service("n1", "other", "WEB", |service| {
        service.address = "10.0.0.9".into()
    }));
    let (_, records) = shown(&resolver(rows), "Web.service.consul.", RecordType::A);
    assert_eq!(records.len(), 3, "{records:?}");
}

fn alias(name: &str, target: &str) -> Row {
    let address = format!("{target}.service.consul");
    service("n1", name, name, |service| {
        service.address.clone_from(&address)
    })
}

#[test]
fn alias_within_the_domain_comes_with_its_addresses() {
    use RecordType::{A, AAAA, SRV};
    let mut rows = rows();
    let pairs = [
        ("a", "b"),
        ("b", "web"),
        ("own", "own"),
        ("x", "y"),
        ("y", "x"),
        ("lost", "none"),
    ];
    rows.extend(pairs.map(|(name, target)| alias(name, target)));
    rows.extend([
        node("named", "own.service.consul"),
        service("named", "on", "on", |_| {}),
    ]);
    rows.extend((0..100).map(|n| alias(&format!("c{n}"), &format!("c{}", n + 1))));
    let resolver = resolver(rows);
    let short = |name: &str, kind| {
        let (code, records) = shown(&resolver, &format!("{name}.service.consul."), kind);
        assert_eq!(code, ResponseCode::NoError, "{name} {kind}");
        let short = |record: &String| {
            let record = record.replace(".service.consul.", "");
            let words: Vec<_> = record.split(' ').collect();
            format!("{}>{}", words[0], words[words.len() - 1])
        };
        records.iter().map(short).collect::<Vec<_>>().join(" ")
    };
    for (name, kind, expected) in [
        ("a", A, "a>b b>web web>10.0.0.1 web>10.0.0.3"),
        ("a", AAAA, "a>b b>web web>fd00::2"),
        (
            "a",
            SRV,
            "+b>web +web>10.0.0.1 +web>10.0.0.3 +web>fd00::2 a>b",
        ),
        ("own", A, "own>10.0.0.1"),
        (
            "on",
            SRV,
            "+named.node.dc1.consul.>own +own>10.0.0.1 on>named.node.dc1.consul.",
        ),
        ("x", A, "x>y y>x"),
        ("lost", A, "lost>none"),
    ] {
        assert_eq!(short(name, kind), expected, "{name} {kind}");
    }
    assert_eq!(short("c0", A).split(' ').count(), 9, "a long chain is cut");
    // The aliases do not count towards `udp_answer_limit`.
    let (plain, _) = ask(&resolver, &question("a.service.consul.", A), FAR);
    assert_eq!((plain.answers.len(), plain.truncation), (4, false));
}

#[test]
fn tagged_address_of_the_other_family_is_served() {
    let mut dual = node("dual", "10.0.0.1");
    if let Row::Node(node) = &mut dual {
        let tagged = &mut Arc::get_mut(node).unwrap().tagged_addresses;
        tagged.insert("lan_ipv6".into(), "fd00::1".into());
    }
    let own = service("dual", "own", "own", |service| {
        service.address = "10.0.0.2".into();
        let tagged = service.tagged_addresses.entry("lan_ipv6".into());
        tagged.or_default().address = "fd00::2".into();
    });
    let resolver = resolver(vec![dual, own, service("dual", "on", "on", |_| {})]);
    for (name, host) in [("dual.node", 1), ("on.service", 1), ("own.service", 2)] {
        for (kind, address) in [(RecordType::A, "10.0.0."), (RecordType::AAAA, "fd00::")] {
            let (_, records) = shown(&resolver, &format!("{name}.consul."), kind);
            assert!(
                records.len() == 1 && records[0].ends_with(&format!("{address}{host}")),
                "{records:?}"
            );
        }
    }
}

#[test]
fn service_without_an_address_is_served_with_its_tagged_one_and_that_of_its_node() {
    let web = service("n", "web", "web", |service| {
        let tagged = service.tagged_addresses.entry("lan_ipv6".into());
        tagged.or_default().address = "fd00::2".into();
    });
    let resolver = resolver(vec![node("n", "10.0.0.1"), web]);
    for (kind, address) in [(RecordType::A, "10.0.0.1"), (RecordType::AAAA, "fd00::2")] {
        let (_, records) = shown(&resolver, "web.service.consul.", kind);
        assert!(
            records.len() == 1 && records[0].ends_with(address),
            "{records:?}"
        );
    }
}

#[test]
fn response_that_lacks_only_additional_records_is_not_truncated() {
    let many = (0..20).flat_map(|n| {
        let name = format!("node-{n}");
        [
            node(&name, &format!("10.1.0.{n}")),
            service(&name, "web", "web", |_| {}),
        ]
    });
    let mut asked = question("web.service.consul.", RecordType::SRV);
    let mut edns = Edns::new();
    edns.set_max_payload(1_000).set_dnssec_ok(true);
    asked.edns = Some(edns);
    let (message, _) = ask(&resolver(many.collect()), &asked, FAR);
    assert_eq!((message.answers.len(), message.truncation), (20, false));
    assert!(message.additionals.len() < 20);
    assert!(message.edns.as_ref().unwrap().flags().dnssec_ok);
}

#[test]
fn unknown_reverse_name_gets_an_soa_record_of_its_zone() {
    let asked = question("9.9.9.10.in-addr.arpa.", RecordType::PTR);
    let (message, _) = ask(&resolver(rows()), &asked, FAR);
    assert_eq!(message.response_code, ResponseCode::NXDomain);
    assert_eq!(
        message.authorities[0].name.to_ascii(),
        "9.9.10.in-addr.arpa."
    );
}
