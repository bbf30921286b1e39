//! Anti-entropy for replicated namespaces between regions.
//!
//! Compares a namespace with a remote gateway's replica and publishes the missing records locally.

use std::io;

use super::Carried;
use super::frame::Frame;
use super::import::{Importer, Neighbour, NotTaken};
use crate::coherence::{Comparing, pass_on};

/// A gateway that answers.
pub(crate) trait OtherSide: Send {
    /// Asks it.
    fn ask(&mut self, question: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;
    /// What it answers next. `None` when no more is to come.
    fn next(&mut self) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

/// What came of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compared {
    /// This region has what the other one had: so many records were missing.
    Same(usize),
    /// It has not been told all, since the other side holds none of it or is gone.
    InPart,
    /// The other side writes its values in another way.
    Disagree,
    /// This gateway does not hold it.
    NotHeld,
}

impl Importer {
    /// Compares the values of one namespace.
    pub(crate) async fn compare(
        &self,
        from: &Neighbour,
        name: &str,
        other: &mut impl OtherSide,
    ) -> Result<Compared, NotTaken> {
        let Some(mut comparing) = Comparing::begin(&self.registry, &self.publisher, name).await
        else {
            return Ok(Compared::NotHeld);
        };
        let mut count = 0;
        #[cfg(feature = "planted")]
        let early = self.planted.seen_early;
        #[cfg(not(feature = "planted"))]
        let early = false;
        while let Some(question) = comparing.ask() {
            if other.ask(question).await.is_err() {
                return Ok(Compared::InPart);
            }
            loop {
                let Some(answer) = other.next().await else { return Ok(Compared::InPart) };
                let (texts, is_last) = comparing.heard(&answer);
                count += texts.len();
                if early {
                    comparing.learn();
                }
                pass_on(&self.registry, &self.publisher, self.values(from, name, texts)).await?;
                if is_last {
                    break;
                }
            }
        }
        // All of it is numbered then, and applied here.
        self.registry.token_requests().issue().await?;
        if comparing.is_done() {
            comparing.learn();
            return Ok(Compared::Same(count));
        }
        Ok(if comparing.disagrees() { Compared::Disagree } else { Compared::InPart })
    }
}

/// Whether a frame says that values may be missing.
#[cfg(feature = "planted")]
pub(crate) fn lacks_values(carried: &Carried, frame: &[u8]) -> bool {
    postcard::from_bytes(frame).is_ok_and(|frame| !lacking(carried, &frame).is_empty())
}

/// Namespaces whose values may be missing here, by what a frame says.
pub(super) fn lacking(carried: &Carried, frame: &Frame<'_>) -> Vec<String> {
    let (Frame::Clear(names) | Frame::Lacks(names)) = frame else { return Vec::new() };
    names.iter().filter(|name| carried.has(name)).map(|&name| name.to_owned()).collect()
}
