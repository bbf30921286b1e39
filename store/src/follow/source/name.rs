//! Parses the names of tables and columns, and quotes text for SQL.

use std::fmt;

use weft::text::excerpt;

/// PostgreSQL truncates a longer name.
const NAME_BYTES_MAX: usize = 63;

/// `Display` quotes the parts that SQL would misread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableName {
    pub(super) schema: String,
    pub(super) name: String,
}

impl TableName {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        const FORM: &str = "write SCHEMA.TABLE, with double quotes around a name that has a dot";
        let (first, rest) = take(text, '.')?;
        if rest.is_empty() {
            return Ok(Self { schema: "public".to_owned(), name: first });
        }
        match take(rest.strip_prefix('.').ok_or(FORM)?, '.')? {
            (name, "") => Ok(Self { schema: first, name }),
            _ => Err(FORM.to_owned()),
        }
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [schema, name] = [&self.schema, &self.name].map(|part| {
            let is_plain =
                part.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
            if is_plain { part.clone() } else { identifier(part) }
        });
        write!(f, "{schema}.{name}")
    }
}

/// Splits off a name that is in double quotes, or else reaches to `end`. Its case is kept.
pub(super) fn take(text: &str, end: char) -> Result<(String, &str), String> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while let Some(quoted) = rest.strip_prefix('"') {
        let (part, after) = quoted.split_once('"').ok_or("add the closing double quote")?;
        parts.push(part);
        rest = after;
    }
    if parts.is_empty() {
        let (part, after) = text.split_at(text.find(end).unwrap_or(text.len()));
        (parts, rest) = (vec![part], after);
    }
    let name = parts.join("\"");
    check(&name).map(|()| (name, rest))
}

pub(super) fn check(name: &str) -> Result<(), String> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    let name = excerpt(name);
    Err(format!("the name {name} must have 1 to {NAME_BYTES_MAX} bytes, and no control character"))
}

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The result does not depend on `standard_conforming_strings`.
pub(super) fn literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Encloses `text` in dollar quotes, with a tag that starts with `tag` and does not occur in it.
pub(super) fn dollar_quoted(tag: &str, text: &str) -> String {
    let mut tag = format!("${tag}");
    while text.contains(&tag) {
        tag.push('_');
    }
    format!("{tag}${text}{tag}$")
}
