//! Decodes replies, without any of the server's code.

/// A RESP2 or RESP3 reply. Maps and sets are flattened into arrays.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    Null,
    Integer(i64),
    Text(String),
    Error(String),
    Array(Vec<Self>),
    Push(Vec<Self>),
}

impl Value {
    /// Removes a reply from the front of `input`. Returns `None` if it is incomplete.
    pub(super) fn decode(input: &mut &[u8]) -> Option<Self> {
        let end = input.windows(2).position(|pair| pair == b"\r\n")?;
        let line = String::from_utf8_lossy(&input.split_off(..end + 2)?[..end]);
        let (kind, rest) = line.split_at(1);
        let length = || rest.parse::<usize>().expect("a length");
        let mut items = |count| (0..count).map(|_| Self::decode(input)).collect::<Option<_>>();
        Some(match (kind, rest) {
            ("_", _) | ("$" | "*", "-1") => Self::Null,
            ("+" | ",", _) => rest.into(),
            ("-", _) => Self::Error(rest.to_owned()),
            (":", _) => Self::Integer(rest.parse().expect("an integer")),
            ("*" | "~", _) => Self::Array(items(length())?),
            ("%", _) => Self::Array(items(2 * length())?),
            (">", _) => Self::Push(items(length())?),
            ("$", _) => {
                let text = &input.split_off(..length() + 2)?[..length()];
                Self::Text(String::from_utf8_lossy(text).into_owned())
            }
            _ => panic!("malformed reply: {line}"),
        })
    }

    /// Returns the number in a reply, or in the last reply of a transaction.
    #[track_caller]
    pub(super) fn number(&self) -> i64 {
        match self {
            Self::Integer(number) => *number,
            Self::Text(text) => text.parse().expect("a number"),
            Self::Array(items) => items.last().expect("a reply").number(),
            other => panic!("expected a number: {other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn items(&self) -> &[Self] {
        let Self::Array(items) = self else { panic!("expected an array: {self:?}") };
        items
    }

    #[track_caller]
    pub(super) fn text(&self) -> &str {
        let Self::Text(text) = self else { panic!("expected a string: {self:?}") };
        text
    }

    pub(super) fn is_error(&self, prefix: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(prefix))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}
