//! Reports a cause that affects several namespaces, such as all Redis databases, once.
//!
//! A finding about a namespace names it in its message, after the word "namespace".

use super::Finding;

const MARKER: &str = "namespace ";
/// The number of further namespaces that a merged finding names.
const NAMED_MAX: usize = 3;

/// Merges the findings that differ only in their namespace into the first of them.
pub(crate) fn merge_namespaces(findings: &[Finding]) -> Vec<Finding> {
    let mut groups: Vec<(&Finding, Vec<&str>)> = Vec::new();
    for finding in findings {
        match groups.iter_mut().find(|(first, _)| have_one_cause(first, finding)) {
            Some((_, others)) => others.extend(namespace_of(finding)),
            None => groups.push((finding, Vec::new())),
        }
    }
    let merge = |(first, others): (&Finding, Vec<&str>)| {
        let (named, rest) = others.split_at(others.len().min(NAMED_MAX));
        let suffix = match (named.join(", "), rest.len()) {
            _ if others.is_empty() => String::new(),
            (names, 0) => format!(" (likewise {names})"),
            (names, count) => format!(" (likewise {names} and {count} more)"),
        };
        Finding { message: first.message.clone() + &suffix, ..first.clone() }
    };
    groups.into_iter().map(merge).collect()
}

fn namespace_of(finding: &Finding) -> Option<&str> {
    let word = finding.message.split_once(MARKER)?.1.split(' ').next()?;
    Some(word.trim_end_matches(':'))
}

fn have_one_cause(a: &Finding, b: &Finding) -> bool {
    if (&a.code, a.severity, &a.peer, &a.remedy) != (&b.code, b.severity, &b.peer, &b.remedy) {
        return false;
    }
    let Some((name_a, name_b)) = namespace_of(a).zip(namespace_of(b)) else { return false };
    // The name can recur, as in the path of a snapshot, and a short one can be part of any word.
    let (words_a, words_b) = (a.message.split([' ', '/']), b.message.split([' ', '/']));
    name_a != name_b
        && words_a.clone().count() == words_b.clone().count()
        && words_a.zip(words_b).all(|(a, b)| a == b || a.replacen(name_a, name_b, 1) == b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::Severity;

    #[test]
    fn only_findings_with_one_cause_merge() {
        let finding = |name: &str, cause: &str| {
            let message = format!("cannot save namespace {name}: /data/{name}.snap is {cause}");
            Finding::new("code", Severity::Warning, message, "remedy")
        };
        let distinct = [finding("x", "missing"), finding("y", "full").about("peer")];
        let same = ["a", "b", "c", "d", "e", "f"].map(|name| finding(name, "full"));
        let merged = merge_namespaces(&[&same[..], &distinct].concat());
        assert_eq!(merged[0], finding("a", "full (likewise b, c, d and 2 more)"));
        assert_eq!(merged[1..], distinct);
        assert_eq!(merge_namespaces(&merged), merged);
    }
}
