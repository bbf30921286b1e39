//! Runs the Grafana dashboard's queries, with variables expanded as Grafana expands them.

use serde_json::Value;

use super::prometheus::Prometheus;
use super::{is_built, items, read, selectors, text};

/// Grafana's built-in variables, with the values for a scrape interval of 15 s and the default range.
const BUILT_IN: [(&str, &str); 2] = [("__rate_interval", "1m"), ("__range", "3600s")];

/// Names of variables with their expansions.
type Variables<'a> = Vec<(&'a str, String)>;

fn dashboard() -> Value {
    serde_json::from_str(&read("packaging/grafana/weft.json")).expect("valid JSON")
}

fn expand(query: &str, variables: &Variables<'_>) -> String {
    let replace =
        |query: String, (name, value): &(&str, String)| query.replace(&format!("${name}"), value);
    let expanded = variables.iter().fold(query.to_owned(), replace);
    assert!(!expanded.contains('$'), "undefined variable in {expanded}");
    expanded
}

/// Returns the variables and panels that have no data, or lack a label that their legend uses.
///
/// `selection` has the chosen values of some variables. The others are set to "All".
pub(super) fn problems(prometheus: &Prometheus, selection: &[(&str, &str)]) -> Vec<String> {
    let dashboard = dashboard();
    let mut variables = Vec::from(BUILT_IN.map(|(name, value)| (name, value.to_owned())));
    for variable in items(&dashboard["templating"]["list"]).filter(|v| v["type"] == "query") {
        let (name, query) = (text(&variable["name"]), expand(text(&variable["query"]), &variables));
        let arguments = query.strip_prefix("label_values(").and_then(|q| q.strip_suffix(')'));
        let (series, label) = arguments.and_then(|a| a.rsplit_once(", ")).expect("label_values");
        let options = prometheus.api(&format!("label/{label}/values"), &[("match[]", series)]);
        let is_all = selection.iter().all(|(variable, _)| *variable != name);
        let values =
            items(&options).map(text).filter(|v| is_all || selection.contains(&(name, *v)));
        let pattern = Vec::from_iter(values).join("|").replace('.', r"\\.");
        if pattern.is_empty() {
            return vec![format!("no value for ${name}: {query}")];
        }
        let all = variable["allValue"].as_str().filter(|_| is_all);
        variables.push((name, all.map_or(pattern, str::to_owned)));
    }
    let mut problems = Vec::new();
    for panel in items(&dashboard["panels"]) {
        for target in items(&panel["targets"]) {
            let query = expand(text(&target["expr"]), &variables);
            if !selectors(&query).into_iter().all(is_built) {
                continue;
            }
            let series = prometheus.series(&query);
            let legend = target["legendFormat"].as_str().unwrap_or_default().split("{{");
            let mut labels = legend.filter_map(|part| Some(part.split_once("}}")?.0));
            if series.is_empty() || labels.any(|label| series[0][label].is_null()) {
                problems.push(format!("{}: {query} returned {series:?}", panel["title"]));
            }
        }
    }
    problems
}

/// Returns the current value of each line of a panel, for all peers and in the order of its queries.
pub(super) fn values(prometheus: &Prometheus, title: &str) -> Vec<f64> {
    let dashboard = dashboard();
    let all = BUILT_IN.into_iter().chain([("job", ".+"), ("instance", ".+")]);
    let variables = Vec::from_iter(all.map(|(name, value)| (name, value.to_owned())));
    let panel = items(&dashboard["panels"]).find(|panel| panel["title"] == title).expect("a panel");
    let mut values = Vec::new();
    for target in items(&panel["targets"]) {
        let query = expand(text(&target["expr"]), &variables);
        let data = prometheus.api("query", &[("query", query.as_str())]);
        for series in items(&data["result"]) {
            values.push(text(&series["value"][1]).parse().expect("a number"));
        }
    }
    values
}

#[test]
fn dashboard_panels_follow_the_variables_and_have_no_fallback_values() {
    let dashboard = dashboard();
    let (rows, panels): (Vec<_>, Vec<_>) =
        items(&dashboard["panels"]).partition(|panel| panel["type"] == "row");
    let titles = Vec::from_iter(rows.iter().map(|row| text(&row["title"])));
    let services = ["Replicated namespaces", "Redis server", "Strong mode", "Brokers", "Sinks"];
    assert_eq!(titles, [&["Overview", "Caches", "Regions"][..], &services[..]].concat());
    assert!(
        rows.iter().all(|row| items(&row["panels"]).count() == 0),
        "collapsed rows go untested"
    );
    for panel in panels {
        let title = &panel["title"];
        assert_eq!(panel["datasource"]["uid"], "${datasource}", "{title}");
        assert!(items(&panel["targets"]).count() > 0, "{title} has no query");
        for query in items(&panel["targets"]).map(|target| text(&target["expr"])) {
            let has_fallback = ["vector(", "absent", " or "].iter().any(|it| query.contains(it));
            assert!(!has_fallback && !selectors(query).is_empty(), "{title}: {query}");
            for selector in selectors(query) {
                assert!(selector.contains(r#"job=~"$job", instance=~"$instance""#), "{selector}");
                let has_namespace = selector.contains(r#"namespace=~"$namespace""#);
                assert_eq!(has_namespace, selector.starts_with("weft_cache_"), "{selector}");
            }
        }
    }
}
