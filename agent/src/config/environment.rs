//! Reads `WEFT_*` environment variables into a [`Layer`].
//!
//! Unknown `WEFT_*` variables are ignored: Kubernetes generates them for a service named `weft`,
//! and the client commands have variables of their own.

use super::error::ConfigError;
use super::layer::{Layer, Raw, SettingSource};
use super::setting::{Setting, Shape};
use super::value;

/// Picks our variables out of all of them. An empty one counts as not set: templates leave such.
pub(super) fn read(
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Layer, ConfigError> {
    let mut layer = Layer::default();
    for (variable, text) in variables {
        let setting = Setting::from_variable(&variable);
        let Some(setting) = setting.filter(|_| !text.trim().is_empty()) else { continue };
        let text = text.trim();
        let origin = SettingSource::Environment(variable);
        if let Some(alias) = setting.alias_variable()
            && layer.get(setting).is_some_and(|earlier| earlier.origin != origin)
        {
            let primary = setting.variable();
            let problem = format!("{primary} and {alias} are the same setting: unset {alias}");
            return Err(ConfigError::BadValue { origin, problem });
        }
        let raw = match setting.shape() {
            Shape::Text | Shape::Number => Raw::Text(text.to_owned()),
            Shape::List => Raw::List(listed(text)),
            Shape::Switch => match value::switch(text) {
                Ok(on) => Raw::Switch(on),
                Err(problem) => return Err(ConfigError::BadValue { origin, problem }),
            },
        };
        layer.set(setting, raw, origin);
    }
    Ok(layer)
}

fn listed(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
