//! Injects one fault of a plan, and undoes it.

use std::rc::Rc;
use std::time::Duration;

use super::hosts::Hosts;
use super::plan::{Fault, FaultKind};
use crate::sim::links::Links;

/// Waits for the fault's time, and keeps it up for its duration.
pub(super) async fn inject(hosts: Rc<Hosts>, fault: Fault) {
    let run = &hosts.run;
    run.executor.sleep(fault.from).await;
    let favourite = run.pick(&[hosts.leader(), hosts.leader(), hosts.lock_holder(), None]);
    let host = favourite.unwrap_or_else(|| run.pick(&hosts.all()));
    let wait = run.executor.sleep(fault.duration);
    match fault.kind {
        FaultKind::Loss => {
            run.sim().links_mut().loss = run.pick(&[0.05, 0.2, 0.4]);
            wait.await;
            run.sim().links_mut().loss = 0.0;
        }
        FaultKind::Reorder => {
            let held_by = run.millis(10..640);
            *run.sim().links_mut() = Links { doubled: 0.2, held: 0.3, held_by, ..Links::default() };
            wait.await;
            *run.sim().links_mut() = Links::default();
        }
        FaultKind::Delay => {
            let links = [(host, run.pick(&hosts.all())), (run.pick(&hosts.all()), host)];
            links.iter().for_each(|&(from, to)| run.sim().delay(from, to, run.millis(100..3_200)));
            wait.await;
            links.iter().for_each(|&(from, to)| run.sim().delay(from, to, Duration::ZERO));
        }
        FaultKind::Isolate | FaultKind::Split | FaultKind::OneWay => {
            let links = choose_links(&hosts, host, fault.kind);
            links.iter().for_each(|&(from, to)| run.sim().cut(from, to, true));
            wait.await;
            links.iter().for_each(|&(from, to)| run.sim().cut(from, to, false));
        }
        FaultKind::Pause => {
            let Some(peer) = hosts.peer(host) else { return };
            run.sim().pause(peer, true);
            wait.await;
            run.sim().pause(peer, false);
        }
        FaultKind::Freeze => {
            // The process resumes while it is still partitioned, so its state is outdated.
            let Some(peer) = hosts.peer(host) else { return };
            let links = choose_links(&hosts, host, FaultKind::Isolate);
            links.iter().for_each(|&(from, to)| run.sim().cut(from, to, true));
            run.sim().pause(peer, true);
            run.executor.sleep(fault.duration * 2 / 3).await;
            run.sim().pause(peer, false);
            wait.await;
            links.iter().for_each(|&(from, to)| run.sim().cut(from, to, false));
        }
        FaultKind::Crash => {
            hosts.crash(host);
            wait.await;
            hosts.start(host);
        }
        FaultKind::PowerLoss => {
            // Slow disks make it likely that writes are in progress.
            let voters = 0..run.plan.voters;
            voters.clone().for_each(|host| run.sim().disk_mut(host).is_stalled = true);
            run.executor.sleep(fault.duration / 8).await;
            voters.clone().for_each(|host| hosts.crash(host));
            voters.clone().for_each(|host| run.sim().disk_mut(host).is_stalled = false);
            run.executor.sleep(fault.duration / 8).await;
            voters.for_each(|host| hosts.start(host));
        }
        FaultKind::Leave => {
            hosts.peer(host).into_iter().for_each(|peer| run.sim().leave(peer));
            wait.await;
            hosts.crash(host);
            hosts.start(host);
        }
        FaultKind::SlowDisk => {
            let slow = Duration::from_millis(25)..Duration::from_millis(800);
            let usual = std::mem::replace(&mut run.sim().disk_mut(host).latency, slow);
            wait.await;
            let mut sim = run.sim();
            let latency = &mut sim.disk_mut(host).latency;
            // An overlapping fault may have restored it already.
            *latency = latency.start.min(usual.start)..latency.end.min(usual.end);
        }
        FaultKind::StalledDisk => {
            run.sim().disk_mut(host).is_stalled = true;
            wait.await;
            run.sim().disk_mut(host).is_stalled = false;
        }
        FaultKind::FailingDisk => {
            run.sim().disk_mut(host).is_failing = true;
            wait.await;
            run.sim().disk_mut(host).is_failing = false;
            hosts.crash(host);
            hosts.start(host);
        }
        FaultKind::Slew => {
            hosts
                .all()
                .into_iter()
                .filter_map(|host| hosts.peer(host))
                .for_each(|it| hosts.slew(it));
        }
    }
}

/// Returns the directed links that a partition around `host` cuts.
fn choose_links(hosts: &Hosts, host: usize, kind: FaultKind) -> Vec<(usize, usize)> {
    let run = &hosts.run;
    let is_inside = |&other: &usize| other == host || kind != FaultKind::Isolate && run.chance(0.3);
    let (inside, outside): (Vec<_>, Vec<_>) = hosts.all().into_iter().partition(is_inside);
    let outward = inside.iter().flat_map(|&from| outside.iter().map(move |&to| (from, to)));
    let inward = outward.clone().map(|(from, to)| (to, from));
    match kind {
        FaultKind::OneWay if run.chance(0.5) => outward.collect(),
        FaultKind::OneWay => inward.collect(),
        _ => outward.chain(inward).collect(),
    }
}
