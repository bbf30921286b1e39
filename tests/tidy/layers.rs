//! Dependency rules: a declared order at the top level of a package, and no cycles at any level.

use std::collections::{BTreeMap, BTreeSet};

use crate::graph::{Edge, Graph};

/// A top-level module. By default it may use every module that precedes it in the order.
pub(crate) struct Layer {
    name: &'static str,
    allowed: Option<Vec<&'static str>>,
    denied: &'static [&'static str],
}

pub(crate) fn layer(name: &'static str) -> Layer {
    Layer { name, allowed: None, denied: &[] }
}

impl Layer {
    /// Restricts the module to the given lower modules.
    pub(crate) fn only(self, modules: &[&'static str]) -> Self {
        Self { allowed: Some(modules.to_vec()), ..self }
    }

    /// Forbids the given lower modules.
    pub(crate) fn except(self, modules: &'static [&'static str]) -> Self {
        Self { denied: modules, ..self }
    }

    fn may_use(&self, module: &str) -> bool {
        self.allowed.as_ref().is_none_or(|allowed| allowed.contains(&module))
            && !self.denied.contains(&module)
    }
}

/// Checks the top-level modules against `order`, which lists the lowest layer first.
pub(crate) fn check_order(graph: &Graph, order: &[Layer]) -> Vec<String> {
    let rank = |name: &str| order.iter().position(|layer| layer.name == name);
    let mut violations: Vec<String> = graph
        .top_level()
        .filter(|name| rank(name).is_none())
        .map(|name| {
            format!(
                "`{name}` has no layer: list it in tests/tidy/main.rs after the modules it uses"
            )
        })
        .collect();

    let mut reported = BTreeSet::new();
    for Edge { from, to, path, location } in &graph.edges {
        let (Some(from), Some(to)) = (from.first(), to.first()) else { continue };
        let (Some(from_rank), Some(to_rank)) = (rank(from), rank(to)) else { continue };
        let reason = if to_rank > from_rank {
            "which is a higher layer"
        } else if to_rank < from_rank && !order[from_rank].may_use(to) {
            "which its entry in tests/tidy/main.rs excludes"
        } else {
            continue;
        };
        // Report the import, and not each later use of the imported name.
        if reported.insert((location.split(':').next(), to)) {
            violations.push(format!("{location}: `{from}` uses `{to}` (`{path}`), {reason}"));
        }
    }
    violations
}

/// Reports each group of sibling modules that depend on each other, directly or indirectly.
///
/// A module's dependencies include those of its descendants. A dependency between a module and one
/// of its own ancestors is not counted.
pub(crate) fn check_cycles(graph: &Graph) -> Vec<String> {
    let mut siblings: BTreeMap<(String, String), &Edge> = BTreeMap::new();
    for edge in &graph.edges {
        if let Some(depth) = edge.from.iter().zip(&edge.to).position(|(from, to)| from != to) {
            let pair = (edge.from[..=depth].join("::"), edge.to[..=depth].join("::"));
            siblings.entry(pair).or_insert(edge);
        }
    }

    let reachable = |start: &String| {
        let (mut visited, mut pending) = (BTreeSet::new(), vec![start.clone()]);
        while let Some(module) = pending.pop() {
            let targets = siblings.keys().filter(|(from, _)| *from == module).map(|(_, to)| to);
            pending.extend(targets.filter(|&to| visited.insert(to)).cloned());
        }
        visited
    };

    // Modules in one strongly connected component reach the same set, so the set identifies it.
    let mut cycles: BTreeMap<_, String> = BTreeMap::new();
    for ((from, to), Edge { path, location, .. }) in &siblings {
        let component = reachable(to);
        if component.contains(from) {
            let report = cycles.entry(component).or_insert_with(|| "import cycle:".into());
            report.push_str(&format!("\n  {from} -> {to} at {location} (`{path}`)"));
        }
    }
    cycles.into_values().collect()
}
