//! Tells the agent whether its peer is cut off, which the caches of its clients cannot see.

use std::collections::BTreeSet;

use super::Mesh;
use crate::tree::CollectTree as _;
use crate::view::{Member, View};

impl Mesh {
    /// Returns whether a member on another host is live. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn reaches_other_hosts(&self) -> bool {
        self.view().is_some_and(|view| elsewhere(&view).any(|member| member.state.is_live()))
    }

    /// Returns why others are probably writing beyond this peer's reach, with the remedy. Not part
    /// of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn cut_off(&self) -> Option<String> {
        let view = self.view()?;
        if view.is_on_probation {
            let unlisted =
                "no seed is a member; start a seed, or wait until DNS lists the new peers";
            return Some(view.silence.clone().unwrap_or_else(|| unlisted.to_owned()));
        }
        let is_absent = |member: &&Member| view.absent.values().any(|name| *name == member.name);
        let lost: BTreeSet<_> =
            elsewhere(&view).filter(is_absent).map(|member| member.addr.ip()).collect_tree();
        // The survivor of two hosts must carry on, and cannot tell a crash from a partition.
        (lost.len() > 1 && !self.reaches_other_hosts()).then(|| {
            "all other hosts are unreachable; restore the network, or run `weft forget` for peers \
             that are gone"
                .to_owned()
        })
    }
}

/// Returns the members on other hosts.
fn elsewhere(view: &View) -> impl Iterator<Item = &Member> {
    view.members
        .iter()
        .filter(|member| !member.is_self && member.addr.ip() != view.status.addr.ip())
}
