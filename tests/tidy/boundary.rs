//! The rule that the core of a package uses its services only through one file.

use crate::graph::{Edge, Graph};
use crate::source::Source;

/// Each name is that of a top-level module. The modules that are not named are the core.
pub(crate) struct Boundary {
    pub(crate) file: &'static str,
    pub(crate) services: &'static [&'static str],
    /// The modules that are built on both the core and the services.
    pub(crate) exempt: &'static [&'static str],
    /// The fields and methods that lead to a service without naming a path.
    pub(crate) members: &'static [&'static str],
}

impl Boundary {
    pub(crate) fn check(&self, sources: &[Source], root: &str) -> Vec<String> {
        let is_core = |module: &str| {
            module != self.file
                && !self.services.contains(&module)
                && !self.exempt.contains(&module)
        };
        let is_service =
            |module: Option<&String>| module.is_some_and(|it| self.services.contains(&it.as_str()));
        let report = |location: &str, name: &str| {
            format!(
                "{location}: the core uses `{name}`; add a method for that to {root}/{}.rs",
                self.file
            )
        };
        let mut violations = Vec::new();
        for Edge { from, to, path, location } in &Graph::new(sources, root).edges {
            if from.first().is_some_and(|it| is_core(it)) && is_service(to.first()) {
                violations.push(report(location, path));
            }
        }
        for source in sources {
            if !source.module()[root.len()..].split('/').nth(1).is_some_and(is_core) {
                continue;
            }
            let at = |line| format!("{}:{line}", source.path);
            // The graph has no edge for an item that a service re-exports from another crate.
            let paths = source.references.iter().filter(|it| it.segments[0] == "crate");
            let paths = paths.filter(|it| is_service(it.segments.get(1)));
            violations.extend(paths.map(|it| report(&at(it.line), &it.segments.join("::"))));
            let members = source.members.iter().filter(|it| self.members.contains(&&*it.0));
            violations.extend(members.map(|(name, line)| report(&at(*line), name)));
        }
        violations.sort();
        violations.dedup();
        violations
    }
}
