//! A leader and a follower, and assertions on their clients.

use weft_resp::Config;

use crate::common::{Client, Node, cluster, wait_for_leader};

/// Returns a leader and its follower.
pub(crate) fn pair(config: &Config) -> [Node; 2] {
    let mut nodes = cluster(2, config);
    let leader = nodes.swap_remove(wait_for_leader(&nodes));
    [leader, nodes.remove(0)]
}

/// Runs `test` on empty databases, with each node in each place.
pub(crate) fn both_ways(test: impl Fn(&Node, &Node)) {
    let [leader, follower] = pair(&Config::default());
    for (here, there) in [(&leader, &follower), (&follower, &leader)] {
        write(&mut here.client(), "FLUSHALL");
        test(here, there);
    }
}

/// Runs a command that must succeed, and waits until the other node has its effect.
#[track_caller]
pub(crate) fn write(client: &mut Client, command: &str) {
    let reply = client.run(command);
    assert!(!reply.starts_with('-'), "{command}: {reply}");
    assert_eq!(client.run("WAIT 1 0"), ":1");
}

/// Runs commands, and compares each reply.
#[track_caller]
pub(crate) fn expect(client: &mut Client, steps: &[(&str, &str)]) {
    for (command, reply) in steps {
        assert_eq!(client.run(command), *reply, "{command}");
    }
}

/// Returns the messages that a client has been sent and has not read.
pub(crate) fn unread(client: &mut Client) -> Vec<String> {
    client.send(b"PING end\r\n").expect("send");
    std::iter::repeat_with(|| client.reply())
        .take_while(|reply| !reply.ends_with("$3 end"))
        .collect()
}
