//! The [`settings!`] table, which declares each setting once, and the flags that follow from it.

use clap::{Arg, ArgAction, ArgMatches};

use super::error::ConfigError;
use super::layer::{Layer, Raw};
use super::schema::{Setting, SettingSource, Shape};
use super::value;

/// Defines a configuration struct with its `resolve` and `entries` functions, a constant for each
/// setting, and the list `DECLARATIONS`.
///
/// The table starts with the struct, a name for the resolver, and any fields that are not settings.
/// Each `["Heading"]` then starts a section of `--help`, whose rows have this form:
///
/// ```text
/// /// Help text. Only `--help` shows further paragraphs.
/// CONSTANT = flag("key", Shape, "VALUE_NAME"),
/// field: Type = method(arguments) => entry;
/// ```
///
/// The key names the flag, the file key and the environment variable. `method` belongs to
/// [`Resolver`](super::resolver::Resolver), and receives the setting before `arguments`. `entry` is
/// the printed form, and can use every field by name. A [`secret`] has no help text and no field:
/// it shares the field of its file's setting.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        struct $config:ident($resolver:ident) {
            $($(#[$extra_doc:meta])* $vis:vis $extra:ident: $extra_type:ty = $extra_value:expr,)*
        }
        $([$heading:literal] $(
            $(#[doc = $help:literal])*
            $name:ident = $declaration:expr
            $(, $(#[$doc:meta])* $field:ident: $type:ty = $method:ident($($argument:expr),*))?
            => $entry:expr;
        )+)+
    ) => {
        $($(pub(super) const $name: Setting = $declaration.setting;)+)+

        /// Every setting, in the order of `weft config print`.
        pub(super) const DECLARATIONS: &[Declaration] =
            &[$($($declaration.with_help($heading, &[$($help),*]),)+)+];

        $(#[$attribute])*
        pub(crate) struct $config {
            $($($($(#[$doc])* pub(crate) $field: Sourced<$type>,)?)+)+
            $($(#[$extra_doc])* $vis $extra: $extra_type,)*
        }

        impl $config {
            /// Parses each setting from the first layer that sets it. Does not check combinations.
            pub(super) fn resolve($resolver: &Resolver<'_>) -> Result<Self, ConfigError> {
                Ok(Self {
                    $($($($field: $resolver.$method($name, $($argument),*)?,)?)+)+
                    $($extra: $extra_value,)*
                })
            }

            /// Returns each setting of the table with its printed value.
            pub(super) fn entries(&self) -> Vec<(Setting, print::Entry)> {
                let Self { $($($($field,)?)+)+ .. } = self;
                vec![$($(($name, $entry),)+)+]
            }
        }
    };
}
pub(super) use settings;

/// A setting and the description of its flag.
#[derive(Clone, Copy)]
pub(super) struct Declaration {
    pub(super) setting: Setting,
    pub(super) heading: &'static str,
    /// The lines of a doc comment.
    help: &'static [&'static str],
    pub(super) value_name: &'static str,
    is_essential: bool,
}

/// Declares a setting that a flag, a variable or a file can set.
pub(super) const fn flag(key: &'static str, shape: Shape, value_name: &'static str) -> Declaration {
    Declaration {
        setting: Setting { key, shape, is_secret: false },
        heading: "",
        help: &[],
        value_name,
        is_essential: false,
    }
}

/// Declares a setting that only a variable can set.
pub(super) const fn secret(key: &'static str) -> Declaration {
    let mut declaration = flag(key, Shape::Text, "");
    declaration.setting.is_secret = true;
    declaration
}

impl Declaration {
    /// Shows the flag in `-h`, which has only those that a first deployment needs.
    pub(super) const fn essential(self) -> Self {
        Self { is_essential: true, ..self }
    }

    pub(super) const fn with_help(self, heading: &'static str, help: &'static [&str]) -> Self {
        Self { heading, help, ..self }
    }

    /// Returns the flag. Except for a switch, it takes unparsed text, so that all sources are
    /// validated in the same way.
    pub(super) fn arg(&self) -> Arg {
        let Setting { key, shape, .. } = self.setting;
        let arg = Arg::new(key).long(key).value_name(self.value_name);
        let arg = match shape {
            Shape::Text | Shape::Number | Shape::Fraction => arg,
            Shape::List => arg.action(ArgAction::Append),
            Shape::Switch => arg
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .value_parser(value::switch),
        };
        let lines: Vec<_> = self.help.iter().map(|line| line.trim()).collect();
        let paragraphs: Vec<_> = lines.split(|line| line.is_empty()).map(|p| p.join(" ")).collect();
        let arg = arg.help(&paragraphs[0]).help_heading(self.heading);
        // Without a long help, the manual page would not describe a flag that `-h` omits.
        arg.hide_short_help(!self.is_essential).long_help(paragraphs.join("\n\n"))
    }

    /// Adds the flag to `layer`, if it was given.
    pub(super) fn read(&self, matches: &ArgMatches, layer: &mut Layer) -> Result<(), ConfigError> {
        let setting = self.setting;
        match setting.shape {
            Shape::Text | Shape::Number | Shape::Fraction => {
                layer.flag_text(setting, matches.get_one(setting.key));
            }
            Shape::List => {
                let values = matches.get_many(setting.key).unwrap_or_default();
                layer.flag_list(setting, values)?;
            }
            Shape::Switch => {
                if let Some(&on) = matches.get_one(setting.key) {
                    layer.set(setting, Raw::Switch(on), SettingSource::Flag(setting));
                }
            }
        }
        Ok(())
    }
}
