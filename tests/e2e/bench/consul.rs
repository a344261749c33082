//! Workloads by Consul's API, in small.

use super::*;

#[test]
fn keys_are_loaded_by_consuls_api_and_none_is_lost() {
    with_consul(|_, url| {
        let endpoint = format!("consul+{url}");
        for kind in ["put", "get", "mixed"] {
            let report = report(kind, &endpoint, &["--total", "300"]);
            let round = &report["rounds"][0];
            assert_eq!(number(&round["requests"]), 300, "{kind}: {round}");
            assert_eq!(round["errors"], serde_json::json!({}), "{kind}");
            for checked in report["read_back"].as_array().unwrap() {
                assert_eq!(number(&checked["lost"]), 0, "{kind}: {checked}");
            }
        }
        let report = report("watch", &endpoint, &["--total", "100"]);
        let events = &report["rounds"][0]["events"];
        assert_eq!(number(&events["delivered"]), 100, "{report}");
    });
}

#[test]
fn rounds_beside_queries_that_wait_alternate_with_others() {
    with_consul(|server, url| {
        let (endpoint, pid) = (format!("consul+{url}"), server.pid().to_string());
        let flags = ["--total", "50", "--parked", "30", "--rounds", "2"];
        let report = report("put", &endpoint, &[&flags[..], &["--pids", &pid]].concat());
        let rounds = report["rounds"].as_array().unwrap();
        let parked = rounds
            .iter()
            .filter_map(|round| round["parked"].as_object());
        let parked: Vec<u64> = parked.map(|parked| number(&parked["queries"])).collect();
        assert_eq!((rounds.len(), &parked[..]), (4, &[30, 30][..]), "{report}");
    });
}

#[test]
fn clients_that_wait_for_a_service_are_measured_beside_those_that_ask() {
    with_consul(|server, url| {
        let pid = server.pid().to_string();
        let flags = ["waiters", "--endpoint", url, "--pids", &pid];
        let few = ["--clients", "20", "--instances", "5", "--answers", "2"];
        let told = well(&[&flags[..], &few, &["--rounds", "2"]].concat());
        assert_eq!(told.matches(" for one that waits").count(), 2, "{told}");
        assert!(told.contains("one that waits over one that asks"), "{told}");
    });
}

#[test]
fn checks_without_a_change_write_nothing_to_the_log() {
    with_consul(|server, url| {
        let pid = server.pid().to_string();
        let flags = ["checks", "--endpoint", url, "--pids", &pid];
        let few = ["--checks", "20", "--interval", "1s", "--duration", "2s"];
        let output = bench(&[&flags[..], &few].concat());
        let (told, error) = (text(&output.stdout), text(&output.stderr));
        assert!(told.contains("20 services registered in "), "{told}{error}");
        assert!(told.contains(" 0 entries in its log"), "{told}{error}");
        // Others may use the processors while this test runs.
        assert!(
            output.status.success() || error.contains("is too busy"),
            "{error}"
        );
    });
}

#[test]
fn flags_that_consuls_api_has_no_use_for_are_refused() {
    for (flags, expected) in [
        (&["txn"][..], "txn is for etcd's API"),
        (&["put", "--compact-every", "1s"], "keeps no history"),
        (&["put", "--prefix", "a b/"], "--prefix"),
        (&["watch", "--rate", "5"], "closed loop"),
    ] {
        let endpoint = ["--endpoint", "consul+http://127.0.0.1:8500"];
        let output = bench(&[flags, &endpoint].concat());
        let told = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{flags:?}: {told}");
        assert!(told.contains(expected), "{flags:?}: {told}");
    }
}
