//! Locates, starts and stops the NATS and Redis servers used for comparison.
//!
//! Servers listen on a free port and run without persistence. Their slow-consumer limits are
//! lifted, because a full-speed run deliberately outpaces its receivers.

use std::fs;
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use std::{env, io};

use anyhow::{Context, bail};

use crate::fleet::Process;
use crate::network::{self, Host};
use crate::task::System;

/// Time allowed for a server to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between connection attempts during startup.
const START_CHECK: Duration = Duration::from_millis(10);

/// A running server.
pub(crate) struct Server {
    /// The address for client connections.
    pub(crate) address: SocketAddr,
    process: Process,
}

impl Server {
    /// Returns the process ID.
    #[must_use]
    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Starts the servers that `system` needs: none, one, or one per region. They run on `hosts`,
    /// or on loopback if that is empty.
    pub(crate) fn start(
        system: System,
        directory: &Path,
        hosts: &[&Host],
    ) -> anyhow::Result<Vec<Self>> {
        let Some(name) = program(system) else { return Ok(Vec::new()) };
        let path = find(name).with_context(|| missing(name))?;
        let count = if system.has_regions() { 2 } else { 1 };
        let places: Vec<Place<'_>> =
            (0..count).map(|at| Place::new(hosts.get(at).copied())).collect::<Result<_, _>>()?;
        let mut servers = Vec::new();
        for (number, place) in places.iter().enumerate() {
            let mut command = Command::new(&path);
            match system {
                System::Redis => redis(&mut command, place.clients, directory),
                System::Nats => nats(&mut command, place.clients, directory, "")?,
                _ => joined_nats(&mut command, number, &places, directory)?,
            }
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            let mut process = Process::start(&mut command, place.host)?;
            let deadline = Instant::now() + START_TIMEOUT;
            while network::at(place.host, || TcpStream::connect(place.clients)).is_err() {
                if process.has_ended() || Instant::now() > deadline {
                    bail!("{name} did not start listening on {}", place.clients);
                }
                thread::sleep(START_CHECK);
            }
            servers.push(Self { address: place.clients, process });
        }
        if system.has_regions() {
            wait_until_joined(&places[0])?;
        }
        Ok(servers)
    }
}

/// A server's host and its free ports for clients, other servers and HTTP monitoring.
struct Place<'a> {
    host: Option<&'a Host>,
    clients: SocketAddr,
    servers: SocketAddr,
    monitor: SocketAddr,
}

impl<'a> Place<'a> {
    fn new(host: Option<&'a Host>) -> io::Result<Self> {
        let ip = host.map_or(Ipv4Addr::LOCALHOST, |host| host.ip);
        network::at(host, || {
            // Bind all three at the same time, so that the ports differ.
            let bind = || TcpListener::bind((ip, 0));
            let all = [bind()?, bind()?, bind()?];
            let [clients, servers, monitor] = all.each_ref().map(TcpListener::local_addr);
            Ok(Self { host, clients: clients?, servers: servers?, monitor: monitor? })
        })
    }
}

/// Configures one of two NATS servers that are linked by NATS gateways.
fn joined_nats(
    command: &mut Command,
    number: usize,
    places: &[Place<'_>],
    directory: &Path,
) -> anyhow::Result<()> {
    let (own, other) = (&places[number], &places[1 - number]);
    let joined = format!(
        "server_name: r{number}\nhttp: \"{}\"\ngateway {{\n  name: r{number}\n  listen: \"{}\"\n  \
         gateways: [{{name: r{}, url: \"nats://{}\"}}]\n}}\n",
        own.monitor,
        own.servers,
        1 - number,
        other.servers
    );
    nats(command, own.clients, &directory.join(format!("r{number}")), &joined)
}

/// Waits until the server has an outbound gateway connection.
fn wait_until_joined(place: &Place<'_>) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let answer = network::at(place.host, || {
            let mut stream = TcpStream::connect(place.monitor)?;
            stream.write_all(b"GET /gatewayz HTTP/1.0\r\n\r\n")?;
            io::read_to_string(stream)
        });
        let answer = answer.unwrap_or_default();
        let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let status: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
        if status["outbound_gateways"].as_object().is_some_and(|others| !others.is_empty()) {
            return Ok(());
        }
        thread::sleep(START_CHECK);
    }
    bail!("the NATS gateways did not connect to each other")
}

/// Returns the reason why `system` cannot run on this machine, if there is one.
#[must_use]
pub(crate) fn unavailable(system: System) -> Option<String> {
    program(system).filter(|name| find(name).is_none()).map(missing)
}

fn missing(name: &str) -> String {
    format!("{name} is not installed (apt-get install {name})")
}

const fn program(system: System) -> Option<&'static str> {
    match system {
        System::Nats | System::NatsRegions => Some("nats-server"),
        System::Redis => Some("redis-server"),
        _ => None,
    }
}

/// Searches `PATH` and Debian's server directories, which are not on every user's `PATH`.
fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin", "/usr/local/sbin"].map(PathBuf::from))
        .map(|directory| directory.join(name))
        .find(|file| file.is_file())
}

fn nats(
    command: &mut Command,
    address: SocketAddr,
    directory: &Path,
    more: &str,
) -> anyhow::Result<()> {
    fs::create_dir_all(directory)?;
    let file = directory.join("nats.conf");
    fs::write(&file, format!("max_pending: 4GB\nwrite_deadline: \"120s\"\n{more}"))?;
    command.arg("-c").arg(file).args(["-a", &address.ip().to_string()]);
    command.args(["-p", &address.port().to_string()]);
    Ok(())
}

fn redis(command: &mut Command, address: SocketAddr, directory: &Path) {
    command
        .args(["--bind", &address.ip().to_string(), "--port", &address.port().to_string()])
        // The server is on loopback or on an isolated simulated host.
        .args(["--protected-mode", "no"])
        .args(["--save", "", "--appendonly", "no", "--daemonize", "no"])
        .args(["--client-output-buffer-limit", "pubsub", "0", "0", "0"])
        .args(["--client-output-buffer-limit", "replica", "0", "0", "0"])
        .args(["--repl-diskless-sync-delay", "0"])
        .arg("--dir")
        .arg(directory);
}

/// Returns an address with a free TCP port, on `host` or on loopback.
pub(crate) fn free_tcp_address(host: Option<&Host>) -> io::Result<SocketAddr> {
    let ip = host.map_or(Ipv4Addr::LOCALHOST, |host| host.ip);
    network::at(host, || TcpListener::bind((ip, 0))?.local_addr())
}

/// Returns loopback addresses with free UDP ports. They are bound at the same time, so they differ.
pub(crate) fn free_udp_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let held: Vec<UdpSocket> =
        (0..count).map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    held.iter().map(UdpSocket::local_addr).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_all_different() {
        let mut addresses = free_udp_addresses(20).expect("bind sockets");
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 20);
    }

    #[test]
    fn what_is_missing_is_said_with_its_cure() {
        assert_eq!(unavailable(System::Weft), None);
        assert_eq!(
            missing("nats-server"),
            "nats-server is not installed (apt-get install nats-server)"
        );
    }
}
