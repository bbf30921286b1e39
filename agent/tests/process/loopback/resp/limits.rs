//! Bad requests and greedy clients cost only their own connections.

use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::net::TcpStream;

use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit};
use weft_test_support::wait_until;

use super::{
    addr, connect, query, resp_agent, run, start_all, start_one, wait_for_leader, wait_for_reply,
};
use crate::agents::Agent;
use crate::support::{TIMEOUT, membership_agrees, publish, wait_for_vector};

const MIB: f64 = 1_048_576.0;

fn socket(addr: &str) -> TcpStream {
    let stream = TcpStream::connect(addr).expect("connect");
    stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
    stream.set_write_timeout(Some(TIMEOUT)).expect("set the timeout");
    stream
}

fn read_line(stream: &TcpStream) -> String {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).expect("read a line");
    line.trim_end().to_owned()
}

fn send(mut stream: &TcpStream, text: &str) {
    stream.write_all(text.as_bytes()).expect("send");
}

/// Returns the most memory that the agent has ever had resident, in MiB.
fn peak_memory(agent: &Agent) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.pid()));
    let status = status.expect("read the process status");
    let kib = status.split("VmHWM:").nth(1).and_then(|rest| rest.split_whitespace().next());
    kib.expect("the peak is listed").parse::<f64>().expect("a number") * 1024.0 / MIB
}

fn wait_for_connections(agent: &Agent, count: usize) {
    wait_until(&format!("{count} connections are open"), TIMEOUT, || {
        agent.metric("weft_resp_connections").expect("fetch metrics") == count as f64
    });
}

/// Asserts that the first agent is live, and that its records still reach the others.
fn assert_mesh_runs(agents: &[Agent]) {
    agents[0].get("/livez").expect("the agent is live");
    let head = agents[0].status().expect("fetch the status")["head"].as_u64().expect("a number");
    publish(&agents[0], "probe", 1);
    wait_for_vector(agents, TIMEOUT, |vector| {
        vector.iter().any(|((peer, _), applied)| peer == "a" && *applied > head)
    });
    wait_until("all agents are members", TIMEOUT, || membership_agrees(agents));
}

#[test]
fn resp_malformed_and_oversized_requests_close_only_their_connection() {
    let agent = start_one(resp_agent("a").with("--resp-max-request", "1MB"));
    let mut bystander = connect(&agent);
    let too_large = format!("*3\r\n$3\r\nSET\r\n$600000\r\n{}\r\n$600000\r\n", "k".repeat(600_000));
    let requests = [
        "*x\r\n",
        "*1\r\n+PING\r\n",
        "*1\r\n$-5\r\n",
        "*1\r\n$2000000\r\n",
        "*99999999999\r\n",
        "GET \"k\r\n",
        &"k".repeat(70_000),
        &too_large,
    ];
    for (count, request) in (1..).zip(requests) {
        let mut stream = socket(&addr(&agent));
        // The agent may close the connection before it has received everything.
        let _ = stream.write_all(request.as_bytes());
        let reply = read_line(&stream);
        assert!(reply.starts_with("-ERR Protocol error"), "request {count}: {reply}");
        let end = stream.read(&mut [0]).map_err(|error| error.kind());
        assert!(matches!(end, Ok(0) | Err(ErrorKind::ConnectionReset)), "request {count}: {end:?}");
        assert_eq!(run::<u32>(&mut bystander, "INCR n"), count);
    }
    wait_for_connections(&agent, 1);
}

#[test]
#[cfg(target_os = "linux")]
fn resp_slow_readers_leave_memory_bounded() {
    let agents = start_all([resp_agent("a").with("--resp-max-output", "8MiB"), resp_agent("b")]);
    let (mut client, value) = (connect(&agents[0]), "v".repeat(500_000));
    run::<()>(&mut client, &format!("SET large {value}"));
    let before = peak_memory(&agents[0]);

    // This client asks for 2 GB and reads none of it.
    let reader = socket(&addr(&agents[0]));
    send(&reader, &"GET large\r\n".repeat(4_000));
    assert_eq!(reader.peek(&mut [0]).unwrap(), 1);

    // Messages cannot wait for a subscriber, so it is disconnected.
    let subscriber = socket(&addr(&agents[0]));
    send(&subscriber, "SUBSCRIBE news\r\n");
    assert_eq!(read_line(&subscriber), "*3");
    let publish = format!("PUBLISH news {}", &value[..30_000]);
    let published = (0..2_000).take_while(|_| run::<u32>(&mut client, &publish) > 0).count();
    assert!((1..2_000).contains(&published), "{published}");

    assert_mesh_runs(&agents);
    let growth = peak_memory(&agents[0]) - before;
    assert!(growth < 128.0, "{growth} MiB");
}

#[test]
#[ignore = "needs 12,000 open files"]
#[cfg(target_os = "linux")]
fn resp_10000_idle_connections_leave_memory_bounded() {
    const CLIENTS: usize = 10_000;
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard }).unwrap();
    assert!(hard.is_none_or(|hard| hard >= 12_000), "the test needs `ulimit -Hn` of 12000");
    let agents = start_all([resp_agent("a").open_files(1_024, 12_000), resp_agent("b")]);
    let (addr, before) = (addr(&agents[0]), peak_memory(&agents[0]));
    let ping = |_| {
        let stream = socket(&addr);
        send(&stream, "PING\r\n");
        stream
    };
    let mut idle = Vec::new();
    // Batches stay within the smallest usual listen backlog.
    for _ in 0..CLIENTS / 100 {
        let batch: Vec<_> = (0..100).map(ping).collect();
        batch.iter().for_each(|stream| assert_eq!(read_line(stream), "+PONG"));
        idle.extend(batch);
    }
    wait_for_connections(&agents[0], CLIENTS);
    assert_eq!(read_line(&socket(&addr)), "-ERR max number of clients reached");
    send(&idle[0], "SET k v\r\n");
    wait_for_reply(&mut connect(&agents[1]), "GET k", "v");
    assert_mesh_runs(&agents);
    let growth = peak_memory(&agents[0]) - before;
    assert!(growth < 32.0, "{growth} MiB");
    drop(idle);
    wait_for_connections(&agents[0], 0);
}

#[test]
fn resp_clients_leave_descriptors_for_the_admin_interface() {
    let agent = start_one(resp_agent("a").open_files(300, 300));
    assert!(agent.log().contains("allows only 150 of 10000 Redis clients"), "{}", agent.log());
    let addr = addr(&agent);
    let clients: Vec<_> = (0..400).map(|_| socket(&addr)).collect();
    assert_eq!(read_line(&clients[399]), "-ERR max number of clients reached");
    wait_for_connections(&agent, 150);
    agent.get_unauthenticated("/livez").unwrap();
}

#[test]
#[cfg(target_os = "linux")]
fn resp_server_accepts_again_after_running_out_of_descriptors() {
    let agent = start_one(resp_agent("a").open_files(1_000, 1_000));
    let (addr, mut connected) = (addr(&agent), connect(&agent));
    let set_limit = |current| {
        let pid = Pid::from_raw(agent.pid().try_into().unwrap()).unwrap();
        rustix::process::prlimit(
            Some(pid),
            Resource::Nofile,
            Rlimit { current: Some(current), maximum: Some(1_000) },
        )
    };
    // Only the three standard streams fit, and they are open.
    set_limit(3).unwrap();
    let waiting = socket(&addr);
    send(&waiting, "PING\r\n");
    let warnings = || agent.log().matches("cannot accept Redis clients").count();
    wait_until("accept fails", TIMEOUT, || warnings() > 0);
    run::<()>(&mut connected, "SET k v");
    set_limit(1_000).unwrap();
    assert_eq!((read_line(&waiting).as_str(), warnings()), ("+PONG", 1));
}

#[test]
#[cfg(target_os = "linux")]
fn resp_endless_scripts_are_stopped_while_the_mesh_runs() {
    let spec = |name| resp_agent(name).with("--resp-script-memory", "16MiB");
    let agents = start_all(["a", "b"].map(spec));
    // On a busy machine, a forwarded script would time out before it has used its processor time.
    let leader = wait_for_leader(&agents);
    let before: Vec<_> = agents.iter().map(peak_memory).collect();
    for script in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local t = {} while true do t[#t + 1] = string.rep('x', 100000) .. #t end",
    ] {
        let stream = socket(&addr(&agents[leader]));
        send(&stream, &format!("EVAL \"{script}\" 0\r\n"));
        assert_mesh_runs(&agents);
        agents[1].get("/livez").unwrap();
        let reply = read_line(&stream);
        assert!(
            reply.starts_with('-') && (reply.contains("time") || reply.contains("memory")),
            "{reply}"
        );
    }
    for (agent, before) in agents.iter().zip(before) {
        assert_eq!(query(&mut connect(agent), "EVAL return(7) 0"), Ok(7));
        let growth = peak_memory(agent) - before;
        assert!(growth < 64.0, "{growth} MiB");
    }
}
