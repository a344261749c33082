//! The column aliases in the `FROM` of a view whose tables have gained or lost columns.
//!
//! The text must mean the same when a dump loads it. Aliases count by position, so they need a place for each added column and none for
//! a dropped one. An added column must not take a name that the view uses without a qualifier.

use flotilla_sql_syntax::ast::{self, FromItem};

use super::{Printer, names};
use crate::schema::Table;

/// The state of a column, compared with the time of `CREATE VIEW`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum State {
    Kept,
    Added,
    Dropped,
}

pub(super) type Columns = Vec<(String, State)>;

/// The list of aliases, with its parentheses.
pub(super) fn list(columns: &Columns) -> String {
    let live = columns.iter().filter(|column| column.1 != State::Dropped);
    match names(live.map(|column| &*column.0)) {
        list if list.is_empty() => list,
        list => format!("({list})"),
    }
}

impl Printer<'_> {
    /// Renames the added columns whose names are taken. Returns whether there were any.
    fn rename_added(&self, columns: &mut Columns) -> bool {
        /// Leaves space for a number within the 63 bytes of a name.
        const STEM_BYTES_MAX: usize = 57;
        let mut has_renamed = false;
        for at in 0..columns.len() {
            let (own, State::Added) = &columns[at] else {
                continue;
            };
            let is_taken = |name: &String| {
                self.notes
                    .merged
                    .values()
                    .any(|merged| merged.contains(name))
                    || columns.iter().enumerate().any(|(other, column)| {
                        column.0 == *name && (other < at || column.1 == State::Kept)
                    })
            };
            let (mut name, mut number) = (own.clone(), 0);
            while is_taken(&name) {
                number += 1;
                name = format!(
                    "{}_{number}",
                    &own[..own.floor_char_boundary(STEM_BYTES_MAX)]
                );
            }
            has_renamed |= number > 0;
            columns[at].0 = name;
        }
        has_renamed
    }

    /// The columns of a table with its stored alias, and whether the text must list them.
    pub(super) fn table_columns(
        &self,
        table: &Table,
        alias: Option<&ast::Alias>,
    ) -> (Columns, bool) {
        let pinned = alias.map_or(&[][..], |alias| &alias.columns);
        let mut columns = Columns::new();
        for (at, column) in table.columns.iter().enumerate() {
            columns.push(match (pinned.get(at), column.is_dropped) {
                (Some(name), true) if name.text != "?" => (String::new(), State::Dropped),
                (_, true) => continue,
                (Some(name), _) if self.pins_names => (name.text.clone(), State::Kept),
                (None, _) if !table.is_system() => (column.name.clone(), State::Added),
                _ => (column.name.clone(), State::Kept),
            });
        }
        let needs_list = self.rename_added(&mut columns) || self.pins_names;
        (columns, needs_list)
    }

    /// The same for a join.
    pub(super) fn join_columns(&self, join: &ast::Join) -> (Columns, bool) {
        let merged = self.notes.merged.get(&std::ptr::from_ref(join).addr());
        let merged = merged.map_or(&[][..], Vec::as_slice);
        let mut columns = kept(merged);
        for side in [&join.left, &join.right] {
            let all = self.item_columns(side).into_iter();
            columns.extend(all.filter(|column| !merged.contains(&column.0)));
        }
        let Some(alias) = &join.alias else {
            return (columns, false);
        };
        let known = columns.iter_mut().filter(|column| column.1 != State::Added);
        for (column, name) in known.zip(&alias.columns) {
            column.0.clone_from(&name.text);
        }
        let needs_list = self.rename_added(&mut columns) || !alias.columns.is_empty();
        (columns, needs_list)
    }

    fn item_columns(&self, item: &FromItem) -> Columns {
        if let FromItem::Join(join) = item {
            self.join_columns(join).0
        } else if let FromItem::Table { name, alias } = item
            && let Some(table) = self.notes.tables.get(&name.offset)
        {
            self.table_columns(table, alias.as_ref()).0
        } else {
            let names = self.notes.joined.get(&std::ptr::from_ref(item).addr());
            kept(names.map_or(&[], Vec::as_slice))
        }
    }
}

fn kept(names: &[String]) -> Columns {
    names
        .iter()
        .map(|name| (name.clone(), State::Kept))
        .collect()
}
