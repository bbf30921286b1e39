//! Adds a gateway's links and their faults to its peer's summary.

use std::sync::Arc;

use super::Inner;
use crate::finding::code;
use crate::inspect::{Annotation, LinkSummary, Summary, broker_role};
use crate::region::RegionStatus;
use crate::view::{Finding, Severity};

impl Inner {
    pub(super) fn annotate(self: &Arc<Self>) -> Annotation {
        let weak = Arc::downgrade(self);
        self.mesh.inspector().annotate(move |summary| {
            if let Some(inner) = weak.upgrade() {
                inner.summarise(summary);
            }
        })
    }

    fn summarise(&self, summary: &mut Summary) {
        let status = self.status();
        let broker = status.broker.as_ref();
        summary.findings.extend(
            broker.and_then(|broker| {
                broker.finding(code::LINK_BROKER_DISCONNECTED, Severity::Warning)
            }),
        );
        summary.roles.extend(broker.map(|broker| broker_role("link broker", broker)));
        let mut warn = |code, message: String, remedy: &str| {
            summary.findings.push(Finding::new(code, Severity::Warning, message, remedy));
        };
        if let Some(error) = self.memory.as_ref().and_then(|memory| memory.error.load_full()) {
            warn(
                code::GATEWAY,
                error.to_string(),
                "check the disk and the directory's permissions",
            );
        }
        for name in &status.unlike {
            let message = format!("gateway {name} forwards different namespaces than this peer");
            warn(code::GATEWAY, message, "give all gateways of a region the same `carry` setting");
        }
        for RegionStatus { region, carries_others, is_paused, .. } in &status.regions {
            if *carries_others {
                let message = format!(
                    "region {region} carries other namespaces, so only the common ones are forwarded"
                );
                warn(code::GATEWAY, message, "give the gateways of both regions the same --carry");
            }
            if *is_paused {
                let message = format!("imports from region {region} are paused");
                let region = crate::text::shell_word(region);
                warn(code::GATEWAY, message, &format!("run `weft link resume {region}`"));
            }
        }
        for link in status.regions.iter().filter(|link| link.connections == 0) {
            let cause = link.trouble.as_ref().map_or_else(String::new, |text| format!(": {text}"));
            warn(
                code::LINK_DOWN,
                format!("the link to region {} is disconnected{cause}", link.region),
                "check that region's gateways, their addresses or broker, and the link key",
            );
        }
        summary.links.extend(status.regions.into_iter().map(|link| LinkSummary {
            region: link.region,
            connections: link.connections as u64,
            imports: link.imports,
            paused: link.is_paused,
            lag_ms: link.age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            trouble: link.trouble,
            sent: link.traffic.invalidations_sent + link.traffic.values_sent,
            received: link.traffic.invalidations_received + link.traffic.values_received,
        }));
    }
}
