//! The metrics of ranged keyspaces, which share the page of the default keyspace.

use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, IntGauge, Opts, Registry};

use super::series::VALID;
use flotilla_keyspace::ranged::RangedCounts;

/// None on a member without ranges.
pub(super) fn families(counts: &RangedCounts) -> Vec<MetricFamily> {
    if counts.ranges == 0 {
        return Vec::new();
    }
    let registry = Registry::new_custom(Some("flotilla_ranged".to_owned()), None).expect(VALID);
    for (name, help, label, values) in [
        (
            "transactions_total",
            "Transactions that this member coordinated.",
            "outcome",
            &counts.transactions,
        ),
        (
            "parts_total",
            "Transaction parts that this member sent to ranges.",
            "answer",
            &counts.parts,
        ),
    ] {
        let counter = IntCounterVec::new(Opts::new(name, help), &[label]).expect(VALID);
        for (value, count) in values {
            counter.with_label_values(&[value]).inc_by(*count);
        }
        registry.register(Box::new(counter)).expect(VALID);
    }
    for (name, help, value) in [
        ("ranges", "Ranges that this member holds.", counts.ranges),
        ("ranges_led", "Ranges that this member leads.", counts.led),
        (
            "undecided_parts",
            "Unresolved transaction parts (write intents) in this member's ranges.",
            counts.undecided,
        ),
        ("open_splits", "Splits in progress.", counts.open_splits),
    ] {
        let gauge = IntGauge::new(name, help).expect(VALID);
        gauge.set(value.into());
        registry.register(Box::new(gauge)).expect(VALID);
    }
    registry.gather()
}
