//! Tells the agent whether its peer is cut off, which the caches of its clients cannot see.

use std::collections::BTreeSet;

use super::Mesh;
use crate::tree::CollectTree as _;
use crate::view::Member;

impl Mesh {
    /// Returns why this peer keeps emptying its caches, with the remedy, if it has not joined. Not
    /// part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn probation(&self) -> Option<String> {
        let view = self.view().filter(|view| view.is_on_probation)?;
        let unlisted = "no seed is a member; start a seed, or wait until DNS lists the new peers";
        Some(view.silence.clone().unwrap_or_else(|| unlisted.to_owned()))
    }

    /// Returns the number of other hosts whose peers are down and not forgotten, or `None` if a
    /// member on another host is live. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn lost_hosts(&self) -> Option<usize> {
        let Some(view) = self.view() else { return Some(0) };
        let is_elsewhere = |it: &&Member| !it.is_self && it.addr.ip() != view.status.addr.ip();
        let elsewhere = || view.members.iter().filter(is_elsewhere);
        let is_absent = |it: &&Member| view.absent.values().any(|name| *name == it.name);
        let lost = || elsewhere().filter(is_absent).map(|member| member.addr.ip());
        (!elsewhere().any(|member| member.state.is_live()))
            .then(|| lost().collect_tree::<BTreeSet<_>>().len())
    }
}
