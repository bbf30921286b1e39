//! The triggers that a configuration needs, and the meaning of their notifications.
//!
//! A trigger notifies with a JSON array of its columns for the old row, and another for the new row.
//! In log mode it writes one array with the operation and both rows. Any other payload means that
//! every row may have changed.

use std::collections::BTreeSet;

use serde_json::Value;
use weft::text::excerpt;

use super::name::TableName;
use super::template::Template;
use super::{InvalidSource, Mode};
use crate::follow::ChannelName;
use crate::follow::feed::{Change, ChangeKind};

/// The versions of the trigger function and its payload. They are part of each trigger's name.
const NOTIFY_FORMAT: &str = "1";
const LOG_FORMAT: &str = "log 1";
/// The keys and tags of one table, and separately the fields in them. This bounds the work per row.
const TEMPLATES_MAX: usize = 64;

/// The keys and tags of one namespace that depend on the rows of one table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    name: TableName,
    namespace: String,
    templates: Vec<(ChangeKind, Template)>,
}

impl Table {
    /// Parses the name and the templates.
    ///
    /// # Errors
    ///
    /// Returns an error if one is invalid, or if there are no templates or too many.
    pub fn new<T: AsRef<str>>(
        table: &str,
        namespace: &str,
        keys: &[T],
        tags: &[T],
    ) -> Result<Self, InvalidSource> {
        let invalid = |role, text, problem| {
            InvalidSource(format!("invalid {role} {}: {problem}", excerpt(text)))
        };
        let name = TableName::parse(table).map_err(|problem| invalid("table", table, problem))?;
        let mut templates = Vec::new();
        for (kind, role, texts) in [(ChangeKind::Key, "key", keys), (ChangeKind::Tag, "tag", tags)]
        {
            for text in texts.iter().map(AsRef::as_ref) {
                if text.is_empty() {
                    return Err(invalid(role, text, "write a template such as {id}".to_owned()));
                }
                templates
                    .push((kind, Template::parse(text).map_err(|it| invalid(role, text, it))?));
            }
        }
        let table = Self { name, namespace: namespace.to_owned(), templates };
        match table.templates.len().max(table.columns().count()) {
            0 => Err(InvalidSource(r#"the table has no keys or tags: add keys = ["{id}"]"#.into())),
            1..=TEMPLATES_MAX => Ok(table),
            _ => Err(InvalidSource(format!(
                "the table has more than {TEMPLATES_MAX} templates or fields: let entries share a tag"
            ))),
        }
    }

    pub(super) fn label(&self, source: &str) -> String {
        format!("{} of {source} (namespace {})", self.name, self.namespace)
    }

    /// Adds everything that affects the invalidations to a hash.
    pub(super) fn add_to(&self, hash: ChannelName) -> ChannelName {
        let hash = hash.with(self.name.to_string()).with(&self.namespace);
        self.templates.iter().fold(hash, |hash, (kind, template)| {
            hash.with(if *kind == ChangeKind::Tag { "tag" } else { "key" }).with(&template.text)
        })
    }

    fn columns(&self) -> impl Iterator<Item = &String> {
        self.templates.iter().flat_map(|(_, template)| template.columns())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Trigger {
    /// Also names its function and channel. It depends on the mode, the table and the columns, so
    /// that the triggers of two configurations can exist side by side.
    pub(super) name: String,
    pub(super) table: TableName,
    pub(super) columns: Vec<String>,
    /// The templates of this table, each with its index in [`Mapping::targets`].
    templates: Vec<(usize, ChangeKind, Template)>,
}

impl Trigger {
    /// Returns the keys and tags that name no column.
    pub(super) fn constants(&self) -> impl Iterator<Item = &str> {
        let templates = self.templates.iter().map(|(.., template)| template);
        templates.filter(|it| it.columns().next().is_none()).map(|it| it.text.as_str())
    }

    /// Returns a flush of each of the table's targets.
    pub(super) fn flushes(&self, kind: ChangeKind) -> Vec<Change> {
        self.templates
            .iter()
            .map(|&(target, ..)| Change { target, kind, text: Vec::new() })
            .collect()
    }

    fn render(&self, row: &[Value], changes: &mut Vec<Change>) -> Option<()> {
        for &(target, kind, ref template) in &self.templates {
            let value = |name: &str| row.get(self.columns.iter().position(|it| it == name)?);
            let texts = template.render(value)?.into_iter();
            changes.extend(texts.map(|text| Change { target, kind, text: text.into() }));
        }
        Some(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Mapping {
    pub(super) tables: Vec<Table>,
    pub(super) mode: Mode,
    /// One for each distinct table.
    pub(super) triggers: Vec<Trigger>,
}

impl Mapping {
    pub(super) fn new(tables: Vec<Table>, mode: Mode) -> Self {
        let format = if mode == Mode::Log { LOG_FORMAT } else { NOTIFY_FORMAT };
        let mut triggers: Vec<Trigger> = Vec::new();
        for Table { name: table, .. } in &tables {
            if triggers.iter().any(|trigger| trigger.table == *table) {
                continue;
            }
            let all = tables.iter().flat_map(|it| it.templates.iter().map(|own| (&it.name, own)));
            let own = all.enumerate().filter(|(_, (name, _))| *name == table);
            let templates =
                Vec::from_iter(own.map(|(at, (_, (kind, it)))| (at, *kind, it.clone())));
            let columns = BTreeSet::from_iter(templates.iter().flat_map(|(.., it)| it.columns()));
            let columns = Vec::from_iter(columns.into_iter().cloned());
            let name = ChannelName::EMPTY.with(format).with(&table.schema).with(&table.name);
            let name = format!("weft_{:016x}", columns.iter().fold(name, ChannelName::with).hash);
            triggers.push(Trigger { name, table: table.clone(), columns, templates });
        }
        Self { tables, mode, triggers }
    }

    /// Returns the namespace of each template, in the order of the configuration.
    pub(super) fn targets(&self) -> Vec<&str> {
        self.tables.iter().flat_map(|it| it.templates.iter().map(|_| &*it.namespace)).collect()
    }

    /// Returns the changes that a notification or a message in the log stands for.
    pub(super) fn changes(&self, channel: &str, payload: &[u8]) -> Vec<Change> {
        let Some(trigger) = self.triggers.iter().find(|trigger| trigger.name == channel) else {
            return Vec::new();
        };
        let of_rows = || {
            let values: Vec<Value> = serde_json::from_slice(payload).ok()?;
            let mut changes = Vec::new();
            if self.mode == Mode::Notify {
                return trigger.render(&values, &mut changes).map(|()| changes);
            }
            let (operation, rows) = values.split_first()?;
            let (old, new) = rows.split_at_checked(trigger.columns.len())?;
            if operation != "INSERT" {
                trigger.render(old, &mut changes)?;
            }
            if operation == "INSERT" || operation != "DELETE" && old != new {
                trigger.render(new, &mut changes)?;
            }
            Some(changes)
        };
        of_rows().unwrap_or_else(|| trigger.flushes(ChangeKind::All))
    }
}
