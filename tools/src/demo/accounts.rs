//! The accounts of the demo's bank and the ranges that hold them, as one read found them. `bank` makes the calls.

use flotilla_ranges::pb;

/// In the order of keys.
pub(super) const NAMES: [&str; 8] = ["anna", "ben", "cleo", "dan", "eva", "finn", "gus", "hana"];
/// The first amount of each account.
pub(super) const EACH: i64 = 125;
/// The sum of all accounts, at any moment.
pub(super) const TOTAL: i64 = EACH * NAMES.len() as i64;

/// A name and its amount.
pub(super) type Account = (&'static str, i64);

/// A range with its accounts.
#[derive(Clone, Debug)]
pub(super) struct Range {
    pub(super) number: u64,
    /// The id of a member, or 0.
    pub(super) leader: u64,
    /// Invariant: not empty.
    pub(super) accounts: Vec<Account>,
}

impl Range {
    /// Its first and last account, which are easier to read than its number.
    pub(super) fn title(&self) -> String {
        match self.accounts[..] {
            [(first, _), .., (last, _)] => format!("{first}–{last}"),
            _ => self.accounts[0].0.to_owned(),
        }
    }
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Accounts {
    /// The timestamp of the read.
    pub(super) at: u64,
    /// In the order of keys; those without an account are left out.
    pub(super) ranges: Vec<Range>,
}

impl Accounts {
    /// Sorts accounts into ranges. Keys of other clients, and values that are no amounts, are left out.
    pub(super) fn new(at: u64, pairs: &[pb::KeyValue], ranges: &[pb::Range]) -> Self {
        let account = |pair: &pb::KeyValue| {
            let name = NAMES.into_iter().find(|name| pair.key == *name)?;
            let amount: i32 = std::str::from_utf8(&pair.value).ok()?.parse().ok()?;
            Some((name, amount.into()))
        };
        let ranges = ranges.iter().map(|range| {
            let is_inside = |pair: &&pb::KeyValue| {
                range.start <= pair.key && (range.end.is_empty() || pair.key < range.end)
            };
            Range {
                number: range.number,
                leader: range.leader,
                accounts: pairs.iter().filter(is_inside).filter_map(account).collect(),
            }
        });
        let ranges = ranges.filter(|range| !range.accounts.is_empty()).collect();
        Self { at, ranges }
    }

    pub(super) fn sum(&self) -> i64 {
        let accounts = self.ranges.iter().flat_map(|range| &range.accounts);
        accounts.map(|(_, amount)| amount).sum()
    }

    /// The range that holds an account, and the account.
    pub(super) fn find(&self, name: &str) -> Result<(&Range, Account), String> {
        let found = self.ranges.iter().find_map(|range| {
            let account = range.accounts.iter().find(|account| account.0 == name)?;
            Some((range, *account))
        });
        found.ok_or_else(|| format!("the account of {name} is missing: restart the demo"))
    }

    /// The first of the ranges with the most accounts, unless each has only one.
    pub(super) fn largest(&self) -> Option<&Range> {
        let several = self.ranges.iter().filter(|range| range.accounts.len() > 1);
        several.rev().max_by_key(|range| range.accounts.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts(pairs: &[(&'static str, &'static str)], bounds: &[&'static str]) -> Accounts {
        let pairs = pairs.iter().map(|(key, value)| pb::KeyValue {
            key: (*key).into(),
            value: (*value).into(),
        });
        let ranges = bounds.windows(2).map(|bounds| pb::Range {
            start: bounds[0].into(),
            end: bounds[1].into(),
            ..pb::Range::default()
        });
        Accounts::new(1, &Vec::from_iter(pairs), &Vec::from_iter(ranges))
    }

    #[test]
    fn accounts_are_sorted_into_ranges_without_the_keys_of_others() {
        let pairs = [
            ("anna", "1"),
            ("ben", "much"),
            ("eva", "2"),
            ("gus", "4"),
            ("zoe", "8"),
        ];
        let found = accounts(&pairs, &["", "b", "eva", ""]);
        let titles: Vec<_> = found.ranges.iter().map(Range::title).collect();
        assert_eq!(titles, ["anna", "eva–gus"]);
        assert_eq!(found.sum(), 7);
        assert!(found.find("ben").is_err());
        assert_eq!(found.largest().unwrap().title(), "eva–gus");
        assert!(
            accounts(&pairs, &["", "eva", "gus", ""])
                .largest()
                .is_none()
        );
    }
}
