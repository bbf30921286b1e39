//! A resource that records the fencing token of each user, and detects concurrent users.
//!
//! It relies on the kernel instead of Weft or a clock: a user keeps a file lock until its process
//! ends, and appends its token to a log while it has that lock.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

/// The command that runs under `weft lock`. Its arguments are the directory and the host's number.
///
/// A user leaves after a moment, unless it is the one that takes the file `pin`. That user stays
/// until the test removes the file, or until `weft lock` kills it.
const USER: &str = r#"
cd "$1" && exec 9>> lock || exit
flock -n 9 || { echo "overlap $2 $WEFT_FENCING_TOKEN" >> log; exit; }
echo "grant $2 $WEFT_FENCING_TOKEN" >> log
if [ -e pin ] && mv pin "pinned-$2" 9>&-; then
  while [ -e "pinned-$2" ]; do sleep 0.2 9>&-; done
else
  sleep 0.2 9>&-
fi
"#;

pub(super) struct Resource {
    dir: TempDir,
}

impl Resource {
    pub(super) fn new() -> Self {
        let resource = Self { dir: tempfile::tempdir().expect("a directory") };
        fs::write(resource.path("log"), "").expect("create the log");
        resource
    }

    /// Returns the command with which `host` uses the resource.
    pub(super) fn command(&self, host: usize) -> [String; 6] {
        let dir = self.dir.path().display().to_string();
        ["sh", "-c", USER, "user", &dir, &host.to_string()].map(str::to_owned)
    }

    /// Makes the next user stay.
    pub(super) fn pin_next_user(&self) {
        fs::write(self.path("pin"), "").expect("create the pin");
    }

    pub(super) fn is_pinned(&self, host: usize) -> bool {
        self.path(&format!("pinned-{host}")).exists()
    }

    pub(super) fn unpin(&self, host: usize) {
        fs::remove_file(self.path(&format!("pinned-{host}"))).expect("remove the pin");
    }

    /// Returns the host of each grant so far, or the first violation.
    pub(super) fn grants(&self) -> Result<Vec<usize>, String> {
        check(&fs::read_to_string(self.path("log")).expect("read the log"))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }
}

fn check(log: &str) -> Result<Vec<usize>, String> {
    let (mut hosts, mut highest) = (Vec::new(), 0);
    // The last line may still be incomplete.
    for line in log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
        let fields: Vec<&str> = line.split(' ').collect();
        let [event, host, token] = fields[..] else { panic!("malformed line: {line:?}") };
        let token: u64 = token.parse().expect("a fencing token");
        if event == "overlap" {
            return Err(format!("two holders: host {host} came with {token} during {highest}"));
        }
        if token <= highest {
            return Err(format!("the token did not rise: host {host} has {token} after {highest}"));
        }
        highest = token;
        hosts.push(host.parse().expect("a host number"));
    }
    Ok(hosts)
}

#[test]
fn falling_and_repeated_tokens_are_violations() {
    assert_eq!(check("grant 3 7\ngrant 0 9\ngrant 1"), Ok(vec![3, 0]));
    for log in ["grant 3 7\ngrant 0 6\n", "grant 3 7\ngrant 0 7\n"] {
        assert!(check(log).unwrap_err().contains("did not rise"));
    }
}
