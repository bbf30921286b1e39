//! The commands, keys and channels that a user may access.

use serde::{Deserialize, Serialize};

use super::categories::Categories;
use crate::protocol::glob_matches;

/// A user's access rights. They contain no secret, and accompany requests forwarded to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Permissions {
    /// Whether a command that no rule matches is allowed.
    allows_by_default: bool,
    /// The last rule that matches a command decides.
    rules: Vec<Rule>,
    keys: Patterns,
    channels: Patterns,
}

/// The commands to which a rule applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Selector {
    Category(Categories),
    Command(String),
    Subcommand(String, String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Rule {
    allows: bool,
    selector: Selector,
}

/// The key or channel names that a user may access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Patterns {
    All,
    Only(Vec<String>),
}

impl Permissions {
    pub(crate) const fn all() -> Self {
        Self {
            allows_by_default: true,
            rules: Vec::new(),
            keys: Patterns::All,
            channels: Patterns::All,
        }
    }

    pub(crate) const fn none() -> Self {
        Self {
            allows_by_default: false,
            rules: Vec::new(),
            keys: Patterns::NONE,
            channels: Patterns::NONE,
        }
    }

    /// Returns whether every check passes, so that the caller can skip them.
    #[inline]
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.allows_by_default
            && self.rules.is_empty()
            && matches!((&self.keys, &self.channels), (Patterns::All, Patterns::All))
    }

    /// Checks a command, given its first argument as `subcommand`. Names ignore case, and `name`
    /// may include the subcommand, as in `client|kill`.
    pub(crate) fn allows_command(
        &self,
        name: &str,
        subcommand: Option<&[u8]>,
        categories: Categories,
    ) -> bool {
        let name = name.split_once('|').map_or(name, |(command, _)| command);
        let applies = |rule: &&Rule| match &rule.selector {
            Selector::Category(category) => categories.contains(*category),
            Selector::Command(command) => command.eq_ignore_ascii_case(name),
            Selector::Subcommand(command, word) => {
                command.eq_ignore_ascii_case(name)
                    && subcommand.is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes()))
            }
        };
        self.rules.iter().rfind(applies).map_or(self.allows_by_default, |rule| rule.allows)
    }

    pub(crate) fn allows_key(&self, key: &[u8]) -> bool {
        self.keys.any(|pattern| glob_matches(pattern, key))
    }

    /// Checks a channel. A subscription pattern must equal an allowed pattern, because matching one
    /// pattern against another does not show that it selects fewer channels.
    pub(crate) fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.channels.any(|pattern| {
            if is_pattern { pattern == channel } else { glob_matches(pattern, channel) }
        })
    }

    pub(super) fn named_commands(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        self.rules.iter().filter_map(|rule| match &rule.selector {
            Selector::Category(_) => None,
            Selector::Command(command) => Some((command.as_str(), None)),
            Selector::Subcommand(command, word) => Some((command.as_str(), Some(word.as_str()))),
        })
    }

    /// Allows or denies every command, replacing the earlier rules.
    pub(super) fn reset_commands(&mut self, allows: bool) {
        self.allows_by_default = allows;
        self.rules.clear();
    }

    pub(super) fn add_rule(&mut self, allows: bool, selector: Selector) {
        self.rules.push(Rule { allows, selector });
    }

    pub(super) fn keys_mut(&mut self) -> &mut Patterns {
        &mut self.keys
    }

    pub(super) fn channels_mut(&mut self) -> &mut Patterns {
        &mut self.channels
    }
}

impl Patterns {
    pub(super) const NONE: Self = Self::Only(Vec::new());

    pub(super) fn add(&mut self, pattern: &str) {
        match self {
            Self::Only(patterns) if pattern != "*" => patterns.push(pattern.to_owned()),
            _ => *self = Self::All,
        }
    }

    fn any(&self, matches: impl Fn(&[u8]) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::Only(patterns) => patterns.iter().any(|pattern| matches(pattern.as_bytes())),
        }
    }
}
