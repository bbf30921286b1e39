//! Path-vector routing between regions.
//!
//! Each neighbour advertises its paths to other regions, and this region picks the shortest path to
//! each. Paths that repeat a region or pass through this one are rejected, so routes have no loops.

use std::collections::{BTreeMap, BTreeSet};

/// The regions on a route, from the next hop to the destination.
pub(crate) type Path = Vec<String>;

/// The maximum number of hops in a route.
const HOPS_MAX: usize = 8;
/// The maximum number of paths accepted from one neighbour.
pub(super) const PATHS_MAX: usize = 64;

/// Returns the shortest path from `local_region` to each reachable region.
///
/// Ties are broken by name, so that all gateways of a region choose the same path.
pub(crate) fn routes(
    local_region: &str,
    connected: &BTreeSet<String>,
    advertised: &BTreeMap<String, Vec<Path>>,
) -> BTreeMap<String, Path> {
    let mut routes: BTreeMap<String, Path> =
        connected.iter().map(|region| (region.clone(), vec![region.clone()])).collect();
    for neighbour in connected {
        for rest in advertised.get(neighbour).into_iter().flatten().take(PATHS_MAX) {
            let Some(destination) = rest.last() else { continue };
            let contains = |region: &str| rest.iter().any(|hop| hop == region);
            if contains(local_region) || contains(neighbour) || rest.len() >= HOPS_MAX {
                continue;
            }
            let path: Path = [neighbour].into_iter().chain(rest).cloned().collect();
            let best = routes.entry(destination.clone()).or_insert_with(|| path.clone());
            if (path.len(), &path) < (best.len(), &*best) {
                *best = path;
            }
        }
    }
    routes
}

/// Returns the regions whose records are relayed by `neighbour`.
pub(crate) fn relayed_by(routes: &BTreeMap<String, Path>, neighbour: &str) -> BTreeSet<String> {
    let is_relayed = |path: &Path| path.len() > 1 && path[0] == neighbour;
    routes
        .iter()
        .filter(|(_, path)| is_relayed(path))
        .map(|(destination, _)| destination.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(ToOwned::to_owned).collect()
    }

    /// Returns the routes of `local_region` after advertisements over `links` have converged.
    fn converged(links: &[(&str, &str)], local_region: &str) -> BTreeMap<String, Path> {
        let neighbours = |region: &str| -> BTreeSet<String> {
            let other = |&(left, right): &(&str, &str)| match region {
                _ if left == region => Some(right.to_owned()),
                _ if right == region => Some(left.to_owned()),
                _ => None,
            };
            links.iter().filter_map(other).collect()
        };
        let regions: BTreeSet<&str> =
            links.iter().flat_map(|&(left, right)| [left, right]).collect();
        let mut advertised: BTreeMap<String, Vec<Path>> = BTreeMap::new();
        for _ in 0..HOPS_MAX {
            let all = regions.iter().map(|region| {
                let paths =
                    routes(region, &neighbours(region), &advertised).into_values().collect();
                ((*region).to_owned(), paths)
            });
            advertised = all.collect();
        }
        routes(local_region, &neighbours(local_region), &advertised)
    }

    #[test]
    fn routes_are_shortest_and_loop_free() {
        let hub = converged(&[("eu", "hub"), ("us", "hub"), ("ap", "hub")], "eu");
        assert_eq!(hub["us"], names("hub us"));
        assert_eq!(relayed_by(&hub, "hub"), ["ap", "us"].map(str::to_owned).into());
        let ring = converged(&[("a", "b"), ("b", "c"), ("c", "d"), ("d", "a")], "a");
        assert_eq!((&ring["b"], &ring["c"]), (&names("b"), &names("b c")));
        let broken_ring = converged(&[("b", "c"), ("c", "d"), ("d", "a")], "a");
        assert_eq!((&broken_ring["b"], &broken_ring["c"]), (&names("d c b"), &names("d c")));
        let mesh = converged(&[("a", "b"), ("b", "c"), ("c", "a")], "a");
        assert!(relayed_by(&mesh, "b").is_empty() && relayed_by(&mesh, "c").is_empty());
        assert!(!hub.contains_key("eu"));
    }
}
