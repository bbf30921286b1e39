//! Verifies that a table belongs to a store before anything in it is changed.

use super::TableError;

/// What a database's catalog reports about a table or view.
pub(super) struct Layout {
    /// The name, type and nullability of each column.
    pub(super) columns: Vec<(String, String, bool)>,
    pub(super) indexes: Vec<Index>,
}

pub(super) struct Index {
    /// The indexed columns, separated by commas.
    pub(super) columns: String,
    pub(super) is_primary: bool,
    pub(super) is_unique: bool,
}

pub(super) fn check_name(table: &str) -> Result<(), TableError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.".contains(c);
    if table.is_empty() || !table.chars().all(is_plain) {
        return Err(TableError::Name(table.to_owned()));
    }
    Ok(())
}

impl Layout {
    /// Checks the layout, given this database's types for `id`, `value`, `codec` and `expires_at`.
    pub(super) fn verify(&self, table: &str, types: [&str; 4]) -> Result<(), TableError> {
        let reject = |reason| Err(TableError::Layout { table: table.to_owned(), reason });
        let describe = |name: &str, kind: &str| format!("{name} {kind}").to_lowercase();
        let names = ["id", "value", "codec", "expires_at"];
        let expected: Vec<_> = names.iter().zip(types).map(|(a, b)| describe(a, b)).collect();
        let found: Vec<_> = self.columns.iter().map(|(a, b, _)| describe(a, b)).collect();
        if found.len() != expected.len() || !expected.iter().all(|column| found.contains(column)) {
            let (found, expected) = (found.join(", "), expected.join(", "));
            return reject(format!("it has the columns ({found}) instead of ({expected})"));
        }
        let is_expiry = |name: &str| name.eq_ignore_ascii_case("expires_at");
        if self.columns.iter().any(|(name, _, is_nullable)| is_expiry(name) && !is_nullable) {
            return reject("its column expires_at is NOT NULL".to_owned());
        }
        let is_on_id = |index: &Index| index.columns.eq_ignore_ascii_case("id");
        if !self.indexes.iter().any(|index| index.is_primary && is_on_id(index)) {
            return reject("it is a view, or its primary key is not (id)".to_owned());
        }
        // An upsert that conflicts on another key fails, or in MySQL overwrites another row.
        match self.indexes.iter().find(|index| index.is_unique && !is_on_id(index)) {
            Some(index) => reject(format!("it has a unique index on ({})", index.columns)),
            None => Ok(()),
        }
    }

    pub(super) fn has_expiry_index(&self) -> bool {
        self.indexes.iter().any(|index| index.columns.to_lowercase().starts_with("expires_at"))
    }
}

pub(super) fn warn_of_missing_index(table: &str) {
    tracing::warn!(table, "sweeps will read the whole table; create an index on expires_at");
}
