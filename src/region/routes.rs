//! Path-vector routing between regions.
//!
//! Each neighbour advertises its paths to other regions, and this region picks the shortest path to
//! each. Paths that repeat a region or pass through this one are rejected, so routes have no loops.

use std::collections::{BTreeMap, BTreeSet};

/// The regions on a route, from the next hop to the destination.
pub(crate) type Path = Vec<String>;

/// The maximum number of hops in a route.
const PATH_MAX: usize = 8;
/// The maximum number of paths accepted from one neighbour.
pub(super) const PATHS_MAX: usize = 64;

/// Returns the shortest path from `local_region` to each reachable region.
///
/// Ties are broken by name, so that all gateways of a region choose the same path.
pub(crate) fn routes(
    own: &str,
    connected: &BTreeSet<String>,
    told: &BTreeMap<String, Vec<Path>>,
) -> BTreeMap<String, Path> {
    let mut routes: BTreeMap<String, Path> =
        connected.iter().map(|region| (region.clone(), vec![region.clone()])).collect();
    for neighbour in connected {
        for rest in told.get(neighbour).into_iter().flatten().take(PATHS_MAX) {
            let Some(to) = rest.last() else { continue };
            let passes = |region: &str| rest.iter().any(|one| one == region);
            if passes(own) || passes(neighbour) || rest.len() >= PATH_MAX {
                continue;
            }
            let path: Path = [neighbour].into_iter().chain(rest).cloned().collect();
            let known = routes.entry(to.clone()).or_insert_with(|| path.clone());
            if (path.len(), &path) < (known.len(), &*known) {
                *known = path;
            }
        }
    }
    routes
}

/// Returns the regions whose records are relayed by `neighbour`.
pub(crate) fn through(routes: &BTreeMap<String, Path>, neighbour: &str) -> BTreeSet<String> {
    let through = |path: &Path| path.len() > 1 && path[0] == neighbour;
    routes.iter().filter(|(_, path)| through(path)).map(|(to, _)| to.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split_whitespace().map(ToOwned::to_owned).collect()
    }

    /// Returns the routes of `local_region` after advertisements over `links` have converged.
    fn settled(links: &[(&str, &str)], own: &str) -> BTreeMap<String, Path> {
        let with = |region: &str| -> BTreeSet<String> {
            let other = |&(one, two): &(&str, &str)| match region {
                _ if one == region => Some(two.to_owned()),
                _ if two == region => Some(one.to_owned()),
                _ => None,
            };
            links.iter().filter_map(other).collect()
        };
        let regions: BTreeSet<&str> = links.iter().flat_map(|&(one, two)| [one, two]).collect();
        let mut told: BTreeMap<String, Vec<Path>> = BTreeMap::new();
        for _ in 0..PATH_MAX {
            let all = regions.iter().map(|region| {
                let paths = routes(region, &with(region), &told).into_values().collect();
                ((*region).to_owned(), paths)
            });
            told = all.collect();
        }
        routes(own, &with(own), &told)
    }

    #[test]
    fn each_region_is_reached_by_the_shortest_way_and_never_through_oneself() {
        let hub = settled(&[("eu", "hub"), ("us", "hub"), ("ap", "hub")], "eu");
        assert_eq!(hub["us"], names("hub us"));
        assert_eq!(through(&hub, "hub"), ["ap", "us"].map(str::to_owned).into());
        let ring = settled(&[("a", "b"), ("b", "c"), ("c", "d"), ("d", "a")], "a");
        assert_eq!((&ring["b"], &ring["c"]), (&names("b"), &names("b c")));
        let cut = settled(&[("b", "c"), ("c", "d"), ("d", "a")], "a");
        assert_eq!((&cut["b"], &cut["c"]), (&names("d c b"), &names("d c")));
        let mesh = settled(&[("a", "b"), ("b", "c"), ("c", "a")], "a");
        assert!(through(&mesh, "b").is_empty() && through(&mesh, "c").is_empty());
        assert!(!hub.contains_key("eu"));
    }
}
