//! Keeps the text of scoped records from neighbours that are on no route to their regions.
//!
//! Routes can change after a record was sent, so such a neighbour still gets a substitute that
//! invalidates at least as much. It has no effect outside the scope.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::wire::record::RecordKind;

use super::routes::Path;
use crate::reserved::REGION_FLUSH_REASON;
use crate::watch::AppliedRun;

/// Returns the regions that do not get this region's records through `neighbour`.
///
/// The importing region chooses among the shortest paths, so each of them counts. A region without
/// a route is bypassed if it is `expected` to return over another link.
pub(super) fn bypassed<'a>(
    (neighbour, advertised): (&str, &[Path]),
    routes: &'a BTreeMap<String, Path>,
    expected: impl Iterator<Item = &'a String>,
) -> BTreeSet<String> {
    let is_on_route = |region: &String| {
        let hops = routes.get(region).map_or(usize::MAX, Vec::len);
        region == neighbour
            || advertised.iter().any(|path| path.last() == Some(region) && path.len() < hops)
    };
    routes.keys().chain(expected).filter(|region| !is_on_route(region)).cloned().collect()
}

/// Returns the run under which the records of `run` are sent without their text.
pub(super) fn substitute(run: &AppliedRun) -> AppliedRun {
    let (kind, reason) = match run.kind {
        RecordKind::Key | RecordKind::Push => (RecordKind::Key, None),
        RecordKind::Cascade => (RecordKind::Cascade, None),
        _ => (RecordKind::Namespace, Some(REGION_FLUSH_REASON.into())),
    };
    AppliedRun { kind, reason, ..run.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbour_is_bypassed_unless_it_is_on_a_shortest_path() {
        let paths = |all: &[&str]| -> Vec<Path> {
            all.iter().map(|path| path.chars().map(String::from).collect()).collect()
        };
        let routes = paths(&["n", "d", "nh", "dt", "df"]).into_iter();
        let routes = routes.map(|path| (path[path.len() - 1].clone(), path)).collect();
        let (advertised, down) = (paths(&["d", "h", "t", "df"]), ["x".to_owned()]);
        assert_eq!(String::from_iter(bypassed(("n", &advertised), &routes, down.iter())), "dfx");
    }
}
