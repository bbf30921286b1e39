//! Assertions about a finished command.

use std::process::Output;

#[derive(Debug)]
#[must_use]
pub(crate) struct Outcome {
    code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl From<Output> for Outcome {
    fn from(Output { status, stdout, stderr }: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
        Self { code: status.code(), stdout: text(stdout), stderr: text(stderr) }
    }
}

impl Outcome {
    /// Asserts success, and returns stdout.
    #[track_caller]
    pub(crate) fn succeeds(self) -> String {
        self.exits(0, &[]);
        self.stdout
    }

    /// Asserts the exit code, and that stderr contains all of `words`.
    #[track_caller]
    pub(crate) fn exits(&self, code: i32, words: &[&str]) {
        let has_words = words.iter().all(|word| self.stderr.contains(word));
        assert!(self.code == Some(code) && has_words, "expected {code} and {words:?}: {self:#?}");
    }
}
