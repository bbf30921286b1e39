//! The file that carries a gateway's import cursors and its region's members over a restart.
//!
//! An outdated file is safe. A cursor is used only once the records before it are applied here, and
//! members only make the gateway withhold answers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use weft_proto::id::Label;

use super::Inner;
use crate::bugs::Bug;
use crate::log;
use crate::view::{HorizonPolicy, MemberState, View};

const FILE_NAME: &str = "gateway.state";
/// The start of the first line. The number is the format version.
const FORMAT: &str = "weft-gateway 1";
/// Fits the cursors of 64 links to large regions.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// After a crash, the records of this time are imported again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Memory {
    path: PathBuf,
    /// The text that the file has. Locked while it is written.
    saved: Mutex<String>,
    /// Why the last write failed.
    pub(super) error: arc_swap::ArcSwapOption<String>,
}

/// After the first line, the file has lines `cursor REGION CHECKPOINT` and `member NAME GENERATION`.
#[derive(Debug, Default, PartialEq)]
struct Contents {
    checkpoints: Vec<(Label, String)>,
    members: BTreeMap<String, u64>,
}

impl Contents {
    fn parse(text: &str, header: &str) -> Option<Self> {
        let (mut lines, mut contents) =
            (text.lines().map(str::trim).filter(|line| !line.is_empty()), Self::default());
        lines.next().filter(|line| *line == header)?;
        for line in lines {
            let (kind, rest) = line.split_once(' ')?;
            let (name, value) = rest.split_once(' ')?;
            match kind {
                "cursor" => contents.checkpoints.push((Label::new(name).ok()?, value.to_owned())),
                "member" => drop(contents.members.insert(name.to_owned(), value.parse().ok()?)),
                _ => return None,
            }
        }
        Some(contents)
    }

    fn format(&self, header: &str) -> String {
        let mut text = format!("{header}\n");
        // A `String` accepts all writes.
        for (region, checkpoint) in &self.checkpoints {
            let _ = writeln!(text, "cursor {region} {checkpoint}");
        }
        for (name, boot) in &self.members {
            let _ = writeln!(text, "member {name} {boot}");
        }
        text
    }
}

impl Memory {
    pub(super) fn new(directory: &Path) -> Arc<Self> {
        let path = directory.join(FILE_NAME);
        Arc::new(Self { path, saved: Mutex::default(), error: None.into() })
    }

    fn write(&self, text: String) {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        if *saved != text {
            let created = self.path.parent().map_or(Ok(()), std::fs::create_dir_all);
            let write = |()| {
                crate::snapshot::atomic_file::replace(&self.path, |file| {
                    file.write_all(text.as_bytes())
                })
            };
            let error = created.and_then(write).err();
            *saved = if error.is_none() { text } else { String::new() };
            self.error.store(
                error.map(|it| format!("cannot write {}: {it}", self.path.display()).into()),
            );
        }
    }
}

impl Inner {
    fn header(&self) -> String {
        format!("{FORMAT} {} {}", self.mesh.common_name(), self.region)
    }

    /// Reads the file. The gateway works without one, at the cost of a flush.
    pub(super) async fn recall(&self, memory: &Memory) {
        let read = crate::file::read_text(&memory.path, FILE_BYTES_MAX).and_then(|text| {
            let problem = "it is damaged, or belongs to another cluster, region or release";
            Contents::parse(&text, &self.header()).ok_or_else(|| io::Error::other(problem))
        });
        let contents = match read {
            Ok(_) if Bug::GatewayForgets.is(self.importer.bugs) => return,
            Ok(contents) => contents,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                let (path, error) = (memory.path.display().to_string(), error.to_string());
                return log::warn!(path, error, "ignoring the gateway's saved state");
            }
        };
        // The available policy leaves out absent members in any case.
        if self.mesh.horizon().policy == HorizonPolicy::Strict {
            *self.importer.registry.reports.unmet_members() = contents.members;
        }
        let shared = &self.importer.shared;
        for (region, checkpoint) in contents.checkpoints {
            if shared.checkpoint(&region).is_empty() {
                // A failure only causes a flush.
                let _ = shared.set_checkpoint(&region, checkpoint).await;
            }
        }
    }

    /// Keeps the file up to date, and stops waiting for remembered members once they are met.
    pub(super) async fn remember(self: Arc<Self>, memory: Arc<Memory>) {
        let registry = &self.importer.registry;
        let mut met: Option<(weft_cache::BootTime, Vec<String>)> = None;
        while let Some(view) = self.mesh.view().filter(|_| self.mesh.is_running()) {
            // An earlier horizon does not cover what those members had already published.
            if let Some((_, names)) = met.take_if(|(at, _)| registry.horizon().proven() > *at) {
                registry.reports.unmet_members().retain(|name, _| !names.contains(name));
            }
            met.get_or_insert_with(|| {
                (registry.time().now(), accounted_for(&registry.reports.unmet_members(), &view))
            });
            let (text, memory) = (self.contents(&view).format(&self.header()), Arc::clone(&memory));
            // The write is repeated in the next round if another is running or no thread starts.
            if memory.saved.try_lock().is_ok_and(|saved| *saved != text) {
                let _ = self.runtime.run_blocking("weft-gateway", move || memory.write(text));
            }
            self.runtime.sleep(SAVE_INTERVAL).await;
        }
    }

    fn contents(&self, view: &View) -> Contents {
        let regions = self.keys.keys().filter_map(|region| Label::new(region).ok());
        let checkpoints =
            regions.map(|region| (region.clone(), self.importer.shared.checkpoint(&region)));
        let may_publish = view.members.iter().zip(&view.paths.members).filter(|(member, path)| {
            !member.is_self && member.state != MemberState::Left && !path.is_forgotten
        });
        let mut members = self.importer.registry.reports.unmet_members().clone();
        // The horizon waits for a down member for longer than the member list has it.
        members.extend(view.absent.values().map(|name| (name.clone(), 0)));
        members.extend(may_publish.map(|(member, _)| (member.name.clone(), member.boot)));
        Contents {
            checkpoints: checkpoints.filter(|(_, text)| !text.is_empty()).collect(),
            members,
        }
    }
}

/// Returns the remembered members that the horizon covers without this gateway's help: those that
/// are listed, or all if one has kept running, because it knows what became of the others.
fn accounted_for(unmet: &BTreeMap<String, u64>, view: &View) -> Vec<String> {
    let listed = || view.members.iter().filter(|member| unmet.contains_key(&member.name));
    if listed().any(|member| member.state.is_live() && unmet[&member.name] == member.boot) {
        return unmet.keys().cloned().collect();
    }
    listed().map(|member| member.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "weft-gateway 1 shop eu";
    const VERSION_1: &str = "weft-gateway 1 shop eu\ncursor us 1f.c1-00 w1- ap\nmember web#1 17\n";

    #[test]
    fn version_1_is_read_and_written() {
        let contents = Contents::parse(VERSION_1, HEADER).unwrap();
        assert_eq!(contents.checkpoints[0].1, "1f.c1-00 w1- ap");
        assert_eq!((contents.members["web#1"], &*contents.format(HEADER)), (17, VERSION_1));
        assert_eq!(Contents::parse(&VERSION_1.replace('\n', " \r\n\r\n"), HEADER), Some(contents));
        assert_eq!(Contents::parse(VERSION_1, "weft-gateway 1 shop us"), None);
    }

    proptest::proptest! {
        #[test]
        fn whatever_is_read_survives_writing(lines in "((cursor|member|\\PC) \\PC{0,3} [0-9 a]{0,4}\n){0,3}") {
            if let Some(read) = Contents::parse(&format!("{HEADER}\n{lines}"), HEADER) {
                assert_eq!(Contents::parse(&read.format(HEADER), HEADER), Some(read));
            }
        }
    }
}
