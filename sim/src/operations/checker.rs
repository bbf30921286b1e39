//! Compares what the fleet serves with what its clients did.

use super::fleet::Fleet;
use super::process::{REGIONS, lock};

impl Fleet {
    /// Returns the first way in which the fleet has not converged.
    pub(super) fn check(&self) -> Result<(), String> {
        let (mut importers, mut runners) = ([0; REGIONS.len()], 0);
        for (place, process) in &self.processes {
            let name = place.name();
            let services = process.services().ok_or_else(|| format!("{name} never starts"))?;
            if let Some(gate) = process.mesh.gates().into_iter().find(|gate| !gate.open) {
                return Err(format!("{name} is not ready: {gate:?}"));
            }
            for (key, &latest) in self.source.iter().enumerate() {
                if let Some(old) = process.pages.get(key.to_string()).filter(|&it| it != latest) {
                    return Err(format!("{name} serves version {old} of page {key}, not {latest}"));
                }
            }
            for (key, &expected) in lock(&self.carts).iter() {
                let found =
                    services.carts.get(key.to_string()).map_err(|error| error.to_string())?;
                if found != expected {
                    return Err(format!("{name} has {found:?} in cart {key}, not {expected:?}"));
                }
            }
            let links = services.gateway.iter().flat_map(|gateway| gateway.status().regions);
            importers[place.region] += links.filter(|link| link.imports).count();
            runners += services.sink.iter().filter(|sink| sink.status().active).count();
        }
        if importers != [1; REGIONS.len()] || runners != 1 {
            return Err(format!(
                "the elections chose {importers:?} importers and {runners} runners"
            ));
        }
        let (gaps, cdn) = (self.gaps(), lock(&self.cdn.0));
        match cdn.stale.iter().find(|(_, gaps_before)| gaps == **gaps_before) {
            Some((key, _)) if !cdn.is_down => Err(format!(
                "the sink neither purged page {} nor reported a gap",
                key.escape_ascii()
            )),
            _ => Ok(()),
        }
    }

    /// Returns the number of gaps that all runners of the sink have reported.
    pub(super) fn gaps(&self) -> u64 {
        let services = self.processes.values().chain(&self.ended).filter_map(|it| it.services());
        services.filter_map(|it| Some(it.sink.as_ref()?.status().gaps)).sum()
    }
}
