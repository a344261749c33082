//! Filters and order of a range. Used by the reads of `read.rs`.

use flotilla_proto::etcdserverpb::RangeRequest;
use flotilla_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use flotilla_proto::mvccpb::KeyValue;

/// How a range wants its keys filtered and sorted.
pub(crate) struct Plan<'a> {
    request: &'a RangeRequest,
    order: SortOrder,
    target: SortTarget,
}

impl<'a> Plan<'a> {
    pub(crate) fn of(request: &'a RangeRequest) -> Self {
        let target = SortTarget::try_from(request.sort_target).unwrap_or(SortTarget::Key);
        let mut order = SortOrder::try_from(request.sort_order).unwrap_or(SortOrder::None);
        if order == SortOrder::None && target != SortTarget::Key {
            order = SortOrder::Ascend;
        }
        Self {
            request,
            order,
            target,
        }
    }

    /// True when keys come out as they lie, so that a limit can stop the scan.
    pub(crate) fn plain(&self) -> bool {
        self.target == SortTarget::Key && self.order != SortOrder::Descend && !self.filters()
    }

    /// True when only the keys up to the limit, and one more, are sorted and cut again: as etcd does where a target has no
    /// order.
    pub(crate) fn cut_unsorted(&self) -> bool {
        let no_order = self.request.sort_order == i32::from(SortOrder::None);
        no_order && self.target != SortTarget::Key && !self.filters()
    }

    fn filters(&self) -> bool {
        let request = self.request;
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        filters.iter().any(|filter| *filter != 0)
    }

    pub(crate) fn filter(&self, kvs: &mut Vec<KeyValue>) {
        if !self.plain() {
            kvs.retain(|kv| self.admits(kv));
        }
    }

    pub(crate) fn admits(&self, kv: &KeyValue) -> bool {
        let r = self.request;
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(kv.mod_revision, r.min_mod_revision, r.max_mod_revision)
            && within(
                kv.create_revision,
                r.min_create_revision,
                r.max_create_revision,
            )
    }

    pub(crate) fn sort(&self, kvs: &mut [KeyValue]) {
        let by = |a: &KeyValue, b: &KeyValue| match self.target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        match self.order {
            SortOrder::Descend => kvs.sort_by(|a, b| by(b, a)),
            SortOrder::Ascend if self.target != SortTarget::Key => kvs.sort_by(by),
            SortOrder::Ascend | SortOrder::None => {}
        }
    }
}
