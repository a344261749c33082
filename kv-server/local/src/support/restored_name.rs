//! The name of the ranged keyspace into which a SQL database is restored.
//!
//! The range directory learns the database's name only when the restore ends. Until then the keyspace's name has to identify it: for a
//! restore that is run again, and for the alert `restore-unfinished`.

use flotilla_keyspace::mvcc::check_keyspace_name;
use xxhash_rust::xxh3::xxh3_64;

/// The rest of the name is that of the database, with `-` for `_`.
const EXACT: &str = "sql-r-";
/// The characters of any other database's name that are kept, beside its hash.
const HINT_MAX: usize = 40;

/// The same for each restore of this database, and different for other databases.
#[must_use]
pub fn of_database(database: &str) -> String {
    let exact = format!("{EXACT}{}", database.replace('_', "-"));
    if !database.contains('-') && check_keyspace_name(&exact).is_ok() {
        return exact;
    }
    let plain = |one: char| {
        if one.is_ascii_alphanumeric() {
            one.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let hint: String = database.chars().take(HINT_MAX).map(plain).collect();
    format!("sql-r{:08x}-{hint}", xxh3_64(database.as_bytes()) >> 32)
}

/// The name of a keyspace that is being restored, for operators.
pub fn shown(keyspace: &str) -> String {
    match keyspace.strip_prefix(EXACT) {
        Some(database) => format!("sql:{} ({keyspace})", database.replace('-', "_")),
        None => keyspace.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_database_gets_a_valid_name_of_its_own_that_an_alert_can_explain() {
        let long = "x".repeat(63);
        let names = [
            "shop_old",
            "shop-old",
            "Shop_old",
            "shop old",
            "é",
            &long,
            &long[1..],
        ]
        .map(of_database);
        assert!(
            names.iter().all(|name| check_keyspace_name(name).is_ok()),
            "{names:?}"
        );
        assert_eq!(BTreeSet::from_iter(&names).len(), names.len());
        assert_eq!(shown(&names[0]), "sql:shop_old (sql-r-shop-old)");
        assert!(shown(&names[1]).ends_with("-shop-old"));
        assert_eq!(shown("bank"), "bank");
    }
}
