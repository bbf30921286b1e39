//! JSON that the command line composes itself keeps the fields of `fc357ba`. The other commands
//! print documents of the HTTP API.

use std::process::Stdio;

use serde_json::{Deserializer, Value};

use super::fixture;
use crate::agents::{Agent, signal};
use crate::loopback::strong::{voter, wait_until_healthy};

#[test]
fn released_output_fields_are_printed() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::start(voter("a", "a", dir.path()));
    wait_until_healthy(&agent);
    for line in fixture("fc357ba", "outputs.txt").lines() {
        let (args, pointers) = line.split_once(": ").unwrap();
        let mut command = agent.client();
        command.args(args.split(' ')).arg("--output=json").current_dir(&dir);
        command.stderr(Stdio::piped());
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let output = Deserializer::from_reader(child.stdout.as_mut().unwrap()).into_iter().next();
        // `elect` runs until it is stopped.
        signal(&child, libc::SIGTERM);
        let failure = format!("{args}: {:?}", child.wait_with_output());
        let output: Value = output.expect(&failure).expect(&failure);
        for pointer in pointers.split(' ') {
            assert!(output.pointer(pointer).is_some(), "{args}: no {pointer} in {output}");
        }
    }
}
