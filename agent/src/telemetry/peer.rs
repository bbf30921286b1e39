//! Metrics of a peer's health, its view of the members, its links to other regions and its sources.

use std::collections::BTreeMap;

use weft::Health;
use weft::inspect::{LinkSummary, RoleSummary, Summary};
use weft::status::{Family, Finding, Member, MemberState, MetricKind};

use super::gauge;

/// Returns the families. Those of links exist only on a gateway.
pub(crate) fn families(summary: &Summary, members: &[Member]) -> Vec<Family> {
    let mut families = vec![health(Health::of(&summary.findings)), members_by_state(members)];
    families.push(findings(&summary.findings));
    families.extend(links(&summary.links));
    families.extend(sources(&summary.roles));
    families
}

fn health(health: Health) -> Family {
    let level = match health {
        Health::Healthy => 0.0,
        Health::Degraded => 1.0,
        _ => 2.0,
    };
    gauge("weft_health", "This peer's health: 0 if healthy, 1 if degraded, 2 if unhealthy.", level)
}

fn findings(findings: &[Finding]) -> Family {
    let mut counts = BTreeMap::new();
    for Finding { code, severity, .. } in findings {
        let labels =
            vec![("code", code.clone()), ("level", format!("{severity:?}").to_lowercase())];
        *counts.entry(labels).or_default() += 1.0;
    }
    let help = "This peer's current findings, by code and severity.";
    Family { samples: counts.into_iter().collect(), ..gauge("weft_findings", help, 0.0) }
}

fn members_by_state(members: &[Member]) -> Family {
    let count = |state| members.iter().filter(|member| member.state == state).count();
    let counts = [
        // A standalone mesh lists no members, but `weft_members` counts its one peer.
        ("alive", if members.is_empty() { 1 } else { count(MemberState::Alive) }),
        ("suspect", count(MemberState::Suspect)),
        ("down", count(MemberState::Down)),
        ("left", count(MemberState::Left)),
    ];
    let samples = counts.map(|(state, count)| (vec![("state", state.to_owned())], count as f64));
    let help = "Members that this peer lists, including itself.";
    Family { samples: samples.into(), ..gauge("weft_members_by_state", help, 0.0) }
}

fn sources(roles: &[RoleSummary]) -> impl Iterator<Item = Family> {
    let (mut active, mut flushes) = (Vec::new(), Vec::new());
    for RoleSummary { service, role, figures, .. } in roles {
        let Some(name) = service.strip_prefix("source ") else { continue };
        let source = ("source", name.to_owned());
        active.push((vec![source.clone()], f64::from(role == "active")));
        flushes.extend(figures.iter().filter_map(|(figure, count)| {
            let cause = ("cause", figure.strip_prefix("flushes_")?.to_owned());
            Some((vec![source.clone(), cause], *count as f64))
        }));
    }
    let help = "1 if this agent is the follower that publishes, otherwise 0.";
    let active = Family { samples: active, ..gauge("weft_source_active", help, 0.0) };
    let help = "Flushes of a namespace that this follower has published, by cause.";
    let counter =
        Family { kind: MetricKind::Counter, ..gauge("weft_source_flushes_total", help, 0.0) };
    [active, Family { samples: flushes, ..counter }].into_iter().filter(|it| !it.samples.is_empty())
}

fn links(links: &[LinkSummary]) -> impl Iterator<Item = Family> {
    let family = |name, help, value: fn(&LinkSummary) -> Option<f64>| {
        let sample =
            |link: &LinkSummary| Some((vec![("region", link.region.clone())], value(link)?));
        Family { samples: links.iter().filter_map(sample).collect(), ..gauge(name, help, 0.0) }
    };
    let families = [
        family(
            "weft_region_connections",
            "Open connections to the gateways of a linked region.",
            |link| Some(link.connections as f64),
        ),
        family(
            "weft_region_importing",
            "1 if this gateway is the one that imports from a linked region, otherwise 0.",
            |link| Some(link.imports.into()),
        ),
        family(
            "weft_region_paused",
            "1 if importing from a linked region is paused, otherwise 0.",
            |link| Some(link.paused.into()),
        ),
        family(
            "weft_region_lag_seconds",
            "Upper bound on the age of the data from a linked region. Absent while unknown.",
            |link| link.lag_ms.map(|lag| lag as f64 / 1_000.0),
        ),
    ];
    families.into_iter().filter(|family| !family.samples.is_empty())
}

#[cfg(test)]
mod tests {
    use weft::status::Severity;

    use super::*;
    use crate::telemetry::prometheus::render;

    #[test]
    fn links_export_their_state_and_omit_an_unknown_lag() {
        let [mut ap, mut us] = [LinkSummary::default(), LinkSummary::default()];
        (ap.region, ap.paused) = ("ap".to_owned(), true);
        (us.region, us.connections, us.imports, us.lag_ms) = ("us".to_owned(), 2, true, Some(250));
        let text = render(&Vec::from_iter(links(&[ap, us])));
        assert_eq!(
            Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))),
            [
                r#"weft_region_connections{region="ap"} 0"#,
                r#"weft_region_connections{region="us"} 2"#,
                r#"weft_region_importing{region="ap"} 0"#,
                r#"weft_region_importing{region="us"} 1"#,
                r#"weft_region_paused{region="ap"} 1"#,
                r#"weft_region_paused{region="us"} 0"#,
                r#"weft_region_lag_seconds{region="us"} 0.25"#,
            ]
        );
    }

    #[test]
    fn health_follows_the_most_severe_finding() {
        let mut summary = Summary::default();
        for (severity, level) in
            [(Severity::Info, 0), (Severity::Warning, 1), (Severity::Critical, 2)]
        {
            summary.findings.push(Finding::new("code", severity, "message", "remedy"));
            let text = render(&families(&summary, &[]));
            assert!(text.contains(&format!("\nweft_health {level}\n")), "{text}");
        }
    }
}
