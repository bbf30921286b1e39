//! Templates such as `team:{team_id}`, which turn a row into a key or tag.
//!
//! Applications spell a few values in more than one way, and a source cannot know which is in use.
//! It invalidates every [`Spelling`]. For numbers and ordinary text, they are all the same.

use serde_json::Value;

use super::name;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Template {
    pub(super) text: String,
    prefix: String,
    /// Each column, with the literal text that follows it.
    fields: Vec<(String, String)>,
    /// The first character between each two fields.
    separators: Vec<char>,
}

#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    /// The same template in Python, as in `python/src/key.rs`, or `weft::key` of one value.
    Template,
    /// `weft::key` of a tuple, which escapes a value even if the other parts are constant.
    Tuple,
    /// Rust's `format!`.
    Format,
    /// Python's f-string.
    FString,
}

impl Template {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (mut prefix, mut fields) = (String::new(), Vec::<(String, String)>::new());
        let mut rest = text;
        while let Some(next) = rest.chars().next() {
            let literal = fields.last_mut().map_or(&mut prefix, |(_, suffix)| suffix);
            rest = &rest[next.len_utf8()..];
            match (next, rest.strip_prefix(next)) {
                ('{' | '}', Some(after)) => {
                    literal.push(next);
                    rest = after;
                }
                ('{', None) => {
                    let (column, after) = name::take(rest, '}')?;
                    rest = after.strip_prefix('}').ok_or("end the column's name with }")?;
                    fields.push((column, String::new()));
                }
                ('}', None) => return Err("write a literal } as }}".to_owned()),
                _ => literal.push(next),
            }
        }
        let separators =
            fields.iter().rev().skip(1).filter_map(|(_, it)| it.chars().next()).collect();
        Ok(Self { text: text.to_owned(), prefix, fields, separators })
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &String> {
        self.fields.iter().map(|(column, _)| column)
    }

    /// Returns the distinct texts, or `None` if a value is missing or has an unsupported type.
    pub(super) fn render<'a>(
        &self,
        row: impl Fn(&str) -> Option<&'a Value>,
    ) -> Option<Vec<String>> {
        let mut texts = Vec::new();
        for spelling in [Spelling::Template, Spelling::Tuple, Spelling::Format, Spelling::FString] {
            let mut text = self.prefix.clone();
            for (column, suffix) in &self.fields {
                text += &self.spell(row(column)?, spelling)?;
                text += suffix;
            }
            if !texts.contains(&text) {
                texts.push(text);
            }
        }
        Some(texts)
    }

    fn spell(&self, value: &Value, spelling: Spelling) -> Option<String> {
        let text = match (value, spelling) {
            (Value::Null, Spelling::FString) => "None".to_owned(),
            (Value::Null, _) => return Some("\\N".to_owned()),
            (Value::Bool(true), Spelling::FString) => "True".to_owned(),
            (Value::Bool(false), Spelling::FString) => "False".to_owned(),
            (Value::Bool(flag), _) => flag.to_string(),
            (Value::String(text), _) => text.clone(),
            _ => value.as_i64()?.to_string(),
        };
        Some(match spelling {
            Spelling::Template if self.separators.is_empty() => weft::key(&*text).to_string(),
            Spelling::Template => escape(&text, &self.separators),
            Spelling::Tuple if self.text.contains(':') => escape(&text, &[':']),
            _ => text,
        })
    }
}

fn escape(text: &str, separators: &[char]) -> String {
    let mark = |c| (c == '\\' || separators.contains(&c)).then_some('\\');
    text.chars().flat_map(|c| mark(c).into_iter().chain([c])).collect()
}
