//! The compares of transactions, each against one key.

use std::cmp::Ordering;

use flotilla_proto::etcdserverpb::Compare;
use flotilla_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use flotilla_proto::mvccpb::KeyValue;

/// Whether a key satisfies a compare.
pub(crate) fn matches(compare: &Compare, kv: &KeyValue) -> bool {
    let number = |target: Option<i64>, of: i64| of.cmp(&target.unwrap_or(0));
    let union = compare.target_union.as_ref();
    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => number(
            union.and_then(|u| {
                if let TargetUnion::Version(v) = u {
                    Some(*v)
                } else {
                    None
                }
            }),
            kv.version,
        ),
        Ok(CompareTarget::Create) => number(
            union.and_then(|u| {
                if let TargetUnion::CreateRevision(v) = u {
                    Some(*v)
                } else {
                    None
                }
            }),
            kv.create_revision,
        ),
        Ok(CompareTarget::Mod) => number(
            union.and_then(|u| {
                if let TargetUnion::ModRevision(v) = u {
                    Some(*v)
                } else {
                    None
                }
            }),
            kv.mod_revision,
        ),
        Ok(CompareTarget::Lease) => number(
            union.and_then(|u| {
                if let TargetUnion::Lease(v) = u {
                    Some(*v)
                } else {
                    None
                }
            }),
            kv.lease,
        ),
        Ok(CompareTarget::Value) => {
            let wanted: &[u8] = match union {
                Some(TargetUnion::Value(value)) => value,
                _ => b"",
            };
            kv.value.as_ref().cmp(wanted)
        }
        Err(_) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
