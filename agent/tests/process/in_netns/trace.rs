//! `weft trace` of a record that reaches an embedded cache only by repair.

use weft_test_support::wait_until;

use super::measurement::{alive, mesh_on};
use super::{PORT, agent_on};
use crate::agents::Agent;
use crate::loopback::trace::{columns, install};
use crate::netns::{Direction, Net};
use crate::support::{NAMESPACE, TIMEOUT, WEFT};

#[test]
#[ignore = "needs root"]
fn trace_shows_a_repair_and_the_fill_that_it_refuses() {
    let net = Net::new(3);
    let (writer, reader) = (mesh_on(&net, 0, None), mesh_on(&net, 2, None));
    let agent = agent_on(&net, 1).with("--name", "agent").with("--seed", net.hosts()[0].addr(PORT));
    let agent = Agent::start(agent);
    wait_until("membership converges", TIMEOUT, || {
        [alive(&writer), alive(&reader), agent.alive()] == [3; 3] && reader.status().joined
    });
    // Receiving a record shows that a peer has the writer's stream, so it cannot adopt the next.
    let users = reader.cache::<u8>(NAMESPACE).unwrap();
    wait_until("a record reaches both peers", TIMEOUT, || {
        pollster::block_on(writer.invalidate(NAMESPACE, "bob").acked(2).into_future()).is_ok()
    });
    install(&agent, b"ann", 3);
    net.partition(&[0], &[2], Direction::Both);
    let fill = users.reserve("ann");
    writer.invalidate(NAMESPACE, "ann").reason("renamed").try_now().unwrap();
    wait_until("the record is repaired", TIMEOUT, || fill.is_overtaken());
    assert!(!fill.fill(1));

    let expected = [
        ("host-0", "publish", "key: renamed"),
        ("host-0", "send", "key, direct to "),
        ("agent", "apply", "key, direct from host-0: renamed"),
        ("agent", "send", "key, as a repair to host-2: renamed"),
        ("host-2", "apply", "key, repaired from agent: renamed"),
        ("host-2", "fill_refused", "a loaded value was not stored"),
    ];
    wait_until("the trace shows every step", TIMEOUT, || {
        let mut command = net.hosts()[1].command(WEFT);
        command.args(["trace", "-n", NAMESPACE, "ann", "--for", "0s", "--agent"]);
        let output = command.arg(agent.http().to_string()).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        eprintln!("{}{text}", String::from_utf8_lossy(&output.stderr));
        let mut lines = text.lines().map(columns);
        expected.iter().all(|&(peer, event, text)| {
            lines.any(|line| (line.0, line.1) == (peer, event) && line.2.contains(text))
        })
    });
}
