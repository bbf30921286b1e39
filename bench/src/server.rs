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
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running server.
pub(crate) struct Server {
    /// The address for client connections.
    pub(crate) address: SocketAddr,
    process: Process,
    command: Command,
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
        let path = locate(name)?;
        let count = if system.has_regions() { 2 } else { 1 };
        let endpoints = Endpoints::choose(count, hosts)?;
        let mut servers = Vec::new();
        for (number, endpoint) in endpoints.iter().enumerate() {
            let mut command = Command::new(&path);
            match system {
                System::Redis | System::WeftRedis => {
                    redis(&mut command, endpoint.clients, directory)
                }
                System::Nats | System::WeftNats => {
                    nats(&mut command, endpoint.clients, directory, "")?
                }
                _ => nats_with_gateway(&mut command, number, &endpoints, directory)?,
            }
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            let process = launch(&mut command, endpoint.clients, endpoint.host)?;
            servers.push(Self { address: endpoint.clients, process, command });
        }
        if system.has_regions() {
            wait_until_linked(&endpoints[0])?;
        }
        Ok(servers)
    }

    /// Kills a server on loopback, runs `outage`, and returns when a new server accepts connections
    /// at the same address.
    pub(crate) fn restart_after(
        &mut self,
        outage: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.process.kill();
        // A socket that does not listen refuses connections, and keeps the port from being reused.
        let reservation = tokio::net::TcpSocket::new_v4()?;
        reservation.set_reuseaddr(true)?;
        reservation.bind(self.address)?;
        outage()?;
        self.process = launch(&mut self.command, self.address, None)?;
        Ok(())
    }
}

/// Starts a server and waits until it accepts connections.
fn launch(
    command: &mut Command,
    address: SocketAddr,
    host: Option<&Host>,
) -> anyhow::Result<Process> {
    let mut process = Process::start(command, host)?;
    let deadline = Instant::now() + START_TIMEOUT;
    while network::run_on(host, || TcpStream::connect(address)).is_err() {
        if process.has_exited() || Instant::now() > deadline {
            bail!("{} did not start listening on {address}", command.get_program().display());
        }
        thread::sleep(START_POLL_INTERVAL);
    }
    Ok(process)
}

/// A server's host and its free ports for clients, other servers and HTTP monitoring.
struct Endpoints<'a> {
    host: Option<&'a Host>,
    clients: SocketAddr,
    servers: SocketAddr,
    monitor: SocketAddr,
}

impl<'a> Endpoints<'a> {
    /// Returns the endpoints of `count` servers, on `hosts` or on loopback.
    fn choose(count: usize, hosts: &[&'a Host]) -> io::Result<Vec<Self>> {
        // All ports stay bound until the last is chosen, so that they differ.
        let mut listeners = Vec::new();
        let mut bind = |host: Option<&Host>| {
            let ip = host.map_or(Ipv4Addr::LOCALHOST, |host| host.ip);
            let listener = network::run_on(host, || TcpListener::bind((ip, 0)))?;
            listeners.push_mut(listener).local_addr()
        };
        (0..count)
            .map(|index| {
                let host = hosts.get(index).copied();
                Ok(Self { host, clients: bind(host)?, servers: bind(host)?, monitor: bind(host)? })
            })
            .collect()
    }
}

/// Configures one of two NATS servers that are linked by NATS gateways.
fn nats_with_gateway(
    command: &mut Command,
    number: usize,
    endpoints: &[Endpoints<'_>],
    directory: &Path,
) -> anyhow::Result<()> {
    let (local, remote) = (&endpoints[number], &endpoints[1 - number]);
    let gateway_config = format!(
        "server_name: r{number}\nhttp: \"{}\"\ngateway {{\n  name: r{number}\n  listen: \"{}\"\n  \
         gateways: [{{name: r{}, url: \"nats://{}\"}}]\n}}\n",
        local.monitor,
        local.servers,
        1 - number,
        remote.servers
    );
    nats(command, local.clients, &directory.join(format!("r{number}")), &gateway_config)
}

/// Waits until the server has an outbound gateway connection.
fn wait_until_linked(endpoint: &Endpoints<'_>) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while Instant::now() < deadline {
        let response = network::run_on(endpoint.host, || {
            let mut stream = TcpStream::connect(endpoint.monitor)?;
            stream.write_all(b"GET /gatewayz HTTP/1.0\r\n\r\n")?;
            io::read_to_string(stream)
        });
        let response = response.unwrap_or_default();
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let status: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
        if status["outbound_gateways"].as_object().is_some_and(|gateways| !gateways.is_empty()) {
            return Ok(());
        }
        thread::sleep(START_POLL_INTERVAL);
    }
    bail!("the NATS gateways did not connect to each other")
}

/// Returns the reason why `system` cannot run on this machine, if there is one.
#[must_use]
pub(crate) fn unavailable(system: System) -> Option<String> {
    program(system).filter(|name| find(name).is_none()).map(not_installed_message)
}

/// Returns the path of an installed program.
pub(crate) fn locate(name: &str) -> anyhow::Result<PathBuf> {
    find(name).with_context(|| not_installed_message(name))
}

fn not_installed_message(name: &str) -> String {
    format!("{name} is not installed (apt-get install {name})")
}

const fn program(system: System) -> Option<&'static str> {
    match system {
        System::Nats | System::NatsRegions | System::WeftNats => Some("nats-server"),
        System::Redis | System::WeftRedis => Some("redis-server"),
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
    extra_config: &str,
) -> anyhow::Result<()> {
    fs::create_dir_all(directory)?;
    let file = directory.join("nats.conf");
    fs::write(&file, format!("max_pending: 4GB\nwrite_deadline: \"120s\"\n{extra_config}"))?;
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
    network::run_on(host, || TcpListener::bind((ip, 0))?.local_addr())
}

/// Returns loopback addresses with free UDP ports. They are bound at the same time, so they differ.
pub(crate) fn free_udp_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let sockets: Vec<UdpSocket> =
        (0..count).map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    sockets.iter().map(UdpSocket::local_addr).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn free_udp_addresses_are_distinct() {
        let mut addresses = free_udp_addresses(20).expect("bind sockets");
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 20);
    }

    #[test]
    fn servers_on_one_host_share_no_port() {
        let endpoints = Endpoints::choose(60, &[]).expect("bind sockets");
        let ports = endpoints.iter().flat_map(|it| [it.clients, it.servers, it.monitor]);
        assert_eq!(ports.collect::<HashSet<_>>().len(), 180);
    }

    #[test]
    fn missing_server_message_includes_install_command() {
        assert_eq!(unavailable(System::Weft), None);
        assert_eq!(
            not_installed_message("nats-server"),
            "nats-server is not installed (apt-get install nats-server)"
        );
    }
}
