//! JSON that the command line composes itself keeps the fields of each release. The other commands
//! print documents of the HTTP API.

use std::process::Stdio;

use serde_json::{Deserializer, Value};
use weft_test_support::ports;
use weft_test_support::servers::Server;

use super::released_lines;
use crate::agents::{Agent, signal};
use crate::loopback::resp::wait_for_leader;
use crate::loopback::strong::{voter, wait_until_healthy};

#[test]
#[ignore = "needs redis-server"]
fn released_output_fields_are_printed() {
    let dir = tempfile::tempdir().unwrap();
    let (resp, server) = (ports::reserve(), Server::redis(&[]));
    let agent = Agent::start(voter("a", "a", dir.path()).with("--resp", resp));
    wait_until_healthy(&agent);
    wait_for_leader(std::slice::from_ref(&agent));
    for line in released_lines(&["fc357ba", "03dc0ac"], "outputs.txt") {
        let line = line.replace("RESP", &resp.to_string());
        let line = line.replace("SERVER", &server.addr().to_string());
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
