//! Scopes: routing rules that limit which regions receive the changes to a key.
//!
//! The writing peer evaluates the rules and lists the target regions in the record, because other
//! peers see only the key's hash.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;
use weft_cache::Pattern;
use weft_proto::id::{Label, Namespace};
use weft_proto::limits::TARGETS_MAX;
use weft_proto::wire::note::Note;

use crate::tree::CollectTree as _;

/// A routing rule that limits which other regions receive the invalidations of some keys.
///
/// Parse a scope from the form `NAMESPACE [PATTERN] = [REGION]...` and pass it to
/// [`MeshBuilder::scope`](crate::MeshBuilder::scope). Invalidations always apply in the writer's
/// own region.
///
/// | Rule | Keys | Other regions that receive their invalidations |
/// | --- | --- | --- |
/// | `users = us ap` | All keys of `users` | `us` and `ap` |
/// | `users eu/* =` | Keys that start with `eu/` | None |
/// | `users vip/* = *` | Keys that start with `vip/` | All |
///
/// Patterns have the syntax of [`Cache::invalidate_pattern`](crate::Cache::invalidate_pattern). If
/// several rules match a key, the most specific one wins.
#[derive(Clone, Debug)]
pub struct Scope {
    text: Box<str>,
    namespace: Namespace,
    /// `None` matches all keys.
    pattern: Option<Pattern>,
    /// `None` stands for all regions.
    regions: Option<Arc<[Label]>>,
    /// An annotation that names only these regions. Records share it, so a scoped write does not
    /// allocate.
    note: Option<Arc<Note>>,
}

/// An error returned when a string cannot be parsed as a [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("invalid scope {text:?} (expected NAMESPACE [PATTERN] = [REGION]...): {why}")]
pub struct InvalidScope {
    text: String,
    why: String,
}

impl Scope {
    /// Returns the namespace that the rule applies to.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.namespace.as_str()
    }

    /// Returns the target regions, or `None` if the rule targets all regions.
    #[must_use]
    pub fn regions(&self) -> Option<Vec<&str>> {
        Some(self.regions.as_ref()?.iter().map(Label::as_str).collect())
    }
}

impl FromStr for Scope {
    type Err = InvalidScope;

    fn from_str(text: &str) -> Result<Self, InvalidScope> {
        let invalid =
            |why: &dyn fmt::Display| InvalidScope { text: text.into(), why: why.to_string() };
        let (keys, regions) = text.rsplit_once('=').ok_or_else(|| invalid(&"missing `=`"))?;
        let keys = keys.trim();
        let (namespace, pattern) = keys.split_once(' ').unwrap_or((keys, ""));
        if namespace.contains('*') {
            return Err(invalid(&"separate the namespace and the pattern with a space"));
        }
        let namespace = Namespace::new(namespace).map_err(|error| invalid(&error))?;
        let pattern = (!pattern.is_empty()).then(|| Pattern::new(pattern.trim().as_bytes()));
        let pattern = pattern.transpose().map_err(|error| invalid(&error))?;
        let regions = match regions.trim() {
            "*" => None,
            names if names.contains([',', '*']) => {
                return Err(invalid(&"separate regions with spaces, or use a single `*` for all"));
            }
            names => {
                let labels: Result<Arc<[_]>, _> =
                    names.split_whitespace().map(Label::new).collect();
                Some(labels.map_err(|error| invalid(&error))?)
            }
        };
        if regions.as_ref().is_some_and(|regions| regions.len() > TARGETS_MAX) {
            return Err(invalid(&format_args!("too many regions, the limit is {TARGETS_MAX}")));
        }
        let note = regions.as_ref().map(|regions| {
            let sorted: BTreeSet<_> = regions.iter().cloned().collect_tree();
            Arc::new(Note { regions: Some(sorted.into_iter().collect()), ..Note::default() })
        });
        Ok(Self { text: text.into(), namespace, pattern, regions, note })
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The scopes of a peer, most specific first.
#[derive(Debug, Default)]
pub(crate) struct Scopes(Vec<Scope>);

impl Scopes {
    pub(crate) fn new(mut scopes: Vec<Scope>) -> Self {
        scopes.sort_by_key(|scope| Reverse(scope.pattern.as_ref().map(Pattern::rank)));
        Self(scopes)
    }

    fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Scope> {
        self.0.iter().filter(move |scope| scope.namespace() == namespace)
    }

    /// Returns `true` if any key of `namespace` may have a scope.
    #[inline]
    pub(crate) fn covers(&self, namespace: &str) -> bool {
        self.in_namespace(namespace).next().is_some()
    }

    /// Returns the scope that applies to `key`. Returns `None` if a pattern is too expensive to
    /// match, so that the change goes to all regions.
    pub(crate) fn find(&self, namespace: &str, key: &[u8]) -> Option<&Scope> {
        for scope in self.in_namespace(namespace) {
            if scope.pattern.as_ref().map_or(Some(true), |pattern| pattern.compare(key))? {
                return Some(scope);
            }
        }
        None
    }

    /// Adds the target regions of `keys` to a record's annotation, unless it already names regions.
    #[inline]
    pub(crate) fn for_keys<'a>(
        &self,
        namespace: &str,
        keys: impl IntoIterator<Item = &'a [u8]>,
        note: Option<Arc<Note>>,
    ) -> Option<Arc<Note>> {
        if self.0.is_empty() {
            return note;
        }
        with_regions(note, keys.into_iter().map(|key| self.find(namespace, key)))
    }

    /// Like [`for_keys`](Self::for_keys), for one key. `None` stands for a record that may affect
    /// any key, such as a tag or a cascade.
    #[inline]
    pub(crate) fn for_one(
        &self,
        namespace: &str,
        key: Option<&[u8]>,
        note: Option<Arc<Note>>,
    ) -> Option<Arc<Note>> {
        match key {
            Some(key) => self.for_keys(namespace, [key], note),
            None => self.for_any(namespace, note),
        }
    }

    fn for_any(&self, namespace: &str, note: Option<Arc<Note>>) -> Option<Arc<Note>> {
        let fallback = self.in_namespace(namespace).find(|scope| scope.pattern.is_none());
        with_regions(note, self.in_namespace(namespace).map(Some).chain([fallback]))
    }
}

/// Adds the union of the scopes' regions to an annotation, unless it already names regions. A key
/// without a scope goes to all regions.
fn with_regions<'a>(
    mut note: Option<Arc<Note>>,
    scopes: impl Iterator<Item = Option<&'a Scope>>,
) -> Option<Arc<Note>> {
    if note.as_ref().is_some_and(|note| note.regions.is_some()) {
        return note;
    }
    // The set stays empty, and so allocates nothing, while all scopes name the same regions.
    let (mut first, mut union) = (None::<&Arc<Note>>, BTreeSet::new());
    for scope in scopes {
        let Some(next) = scope.and_then(|scope| scope.note.as_ref()) else { return note };
        let first = *first.get_or_insert(next);
        if first.regions != next.regions {
            union.extend(
                [first, next].into_iter().flat_map(|one| &one.regions).flat_map(|all| &**all),
            );
        }
    }
    let regions = match first {
        Some(first) if union.is_empty() && note.is_none() => return Some(Arc::clone(first)),
        Some(first) if union.is_empty() => first.regions.clone(),
        _ if union.len() > TARGETS_MAX => return note,
        _ => Some(union.into_iter().cloned().collect()),
    };
    Arc::make_mut(note.get_or_insert_default()).regions = regions;
    note
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scopes(texts: &[&str]) -> Scopes {
        Scopes::new(texts.iter().map(|text| text.parse().unwrap()).collect())
    }

    fn region_names(note: Option<Arc<Note>>) -> Option<String> {
        Some(note?.regions.as_ref()?.iter().map(Label::as_str).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn most_specific_scope_wins_and_groups_use_the_union() {
        let all = scopes(&["users=us", "users eu/* =", "users eu/vip/* = *", "users a=b = ap"]);
        for (keys, expected) in [
            ("ann", Some("us")),
            ("eu/ann", Some("")),
            ("eu/vip/ann", None),
            ("ann a=b eu/ann", Some("ap us")),
            ("ann eu/vip/ann", None),
        ] {
            let note = all.for_keys("users", keys.split(' ').map(str::as_bytes), None);
            assert_eq!(region_names(note).as_deref(), expected, "{keys}");
        }
        assert_eq!(all.for_keys("prices", [&b"ann"[..]], None), None);
        let own = Some(Arc::new(Note { regions: Some([].into()), ..Note::default() }));
        assert_eq!(all.for_keys("users", [&b"ann"[..]], own.clone()), own);
    }

    #[test]
    fn scoped_writes_share_one_note() {
        let all = scopes(&["users = us ap"]);
        let [key, tag] = [Some(&b"ann"[..]), None].map(|key| all.for_one("users", key, None));
        assert!(Arc::ptr_eq(key.as_ref().unwrap(), tag.as_ref().unwrap()));
        assert_eq!(region_names(key).as_deref(), Some("ap us"));
    }

    #[test]
    fn tag_uses_the_union_of_all_scopes() {
        let to = |texts| region_names(scopes(texts).for_any("users", None));
        assert_eq!(to(&["users = us", "users ap/* = ap"]).as_deref(), Some("ap us"));
        assert_eq!(to(&["users ap/* = ap"]), None);
        assert_eq!(to(&["prices ="]), None);
    }

    #[test]
    fn invalid_scopes_are_rejected() {
        let many = format!("users ={}", " us".repeat(TARGETS_MAX + 1));
        for text in
            ["users", "users/* =", "= us", "users * = us", "users = us,ap", "users = us *", &many]
        {
            assert!(text.parse::<Scope>().is_err(), "{text}");
        }
    }
}
