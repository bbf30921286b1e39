//! Extracts code blocks and their commands from a Markdown page.

use std::path::Path;

/// The blocks of a page that a test has not used yet.
pub(super) struct Page(Vec<Block>);

/// A block of commands or configuration.
#[derive(Debug)]
pub(super) struct Block {
    is_transcript: bool,
    pub(super) text: String,
}

/// One command of a block.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) command: String,
    pub(super) comment: String,
    /// The output that the page shows, if any.
    pub(super) output: String,
}

/// Reads a file of the repository.
pub(super) fn read(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

impl Page {
    /// Reads all blocks except those in Rust, Python and TypeScript, which their own suites run.
    pub(super) fn open(path: &str) -> Self {
        let source = read(path);
        let blocks = source.split("```").skip(1).step_by(2).filter_map(|block| {
            let (language, text) = block.split_once('\n').expect("a fence is a line");
            let block = Block { is_transcript: language == "console", text: text.to_owned() };
            (!language.starts_with("rust") && !["python", "ts"].contains(&language))
                .then_some(block)
        });
        Self(blocks.collect())
    }

    /// Removes and returns the first block that contains `text`.
    #[track_caller]
    pub(super) fn take(&mut self, text: &str) -> Block {
        let index = self.0.iter().position(|block| block.text.contains(text));
        self.0.remove(index.unwrap_or_else(|| panic!("no block contains {text:?}")))
    }

    /// Asserts that `not_run` has the start of each remaining command, with a reason.
    pub(super) fn finish(self, not_run: &[(&str, &str)]) {
        for Step { command, .. } in self.0.iter().flat_map(Block::steps) {
            let is_listed = not_run.iter().any(|(start, _reason)| command.starts_with(start));
            assert!(is_listed, "run `{command}` in this test, or list it in NOT_RUN");
        }
    }
}

impl Block {
    pub(super) fn steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = Vec::new();
        for line in self.text.replace("\\\n", "").lines().filter(|line| !line.is_empty()) {
            let Some(line) = line.strip_prefix(if self.is_transcript { "$ " } else { "" }) else {
                steps.last_mut().expect("a prompt comes first").output.extend([line, "\n"]);
                continue;
            };
            let (command, comment) = line.split_once(" # ").unwrap_or((line, ""));
            steps.push(Step {
                command: command.trim().to_owned(),
                comment: comment.to_owned(),
                output: comment.split_once("prints ").unwrap_or_default().1.to_owned(),
            });
        }
        steps
    }
}
