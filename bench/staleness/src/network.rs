//! The links of one trial, which can be cut without root.
//!
//! Readers reach Redis through a TCP proxy. Each Weft peer advertises the address of a UDP relay,
//! which also rewrites source addresses, so no peer learns a direct route to another.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use weft_test_support::ports;
use weft_test_support::proxy::Proxy;

/// The number of readers. Hosts are numbered from 0, starting with them.
pub(crate) const READERS: usize = 3;
pub(crate) const WRITER: usize = READERS;
pub(crate) const AGENT: usize = WRITER + 1;

/// The address that peers bind. A relay has its peer's port on 127.0.0.1, because Python can
/// advertise another address but not another port.
const PRIVATE_IP: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// The addresses that one host uses.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Addresses {
    pub(crate) bind: SocketAddr,
    pub(crate) advertise: SocketAddr,
    pub(crate) seed: SocketAddr,
    pub(crate) redis: SocketAddr,
}

pub(crate) struct Network {
    relay: Arc<Relay>,
    redis: SocketAddr,
    proxy: Proxy,
    _tasks: JoinSet<io::Result<()>>,
}

impl Network {
    pub(crate) async fn start(redis: SocketAddr) -> io::Result<Self> {
        let mut hosts = Vec::new();
        for _ in 0..=AGENT {
            let address = ports::reserve();
            let private = (PRIVATE_IP, address.port()).into();
            hosts.push(Host { private, public: UdpSocket::bind(address).await? });
        }
        let relay = Arc::new(Relay { hosts, is_cut: AtomicBool::new(false) });
        let tasks = (0..=AGENT).map(|host| Arc::clone(&relay).forward(host)).collect();
        Ok(Self { relay, redis, proxy: Proxy::start(redis.port()).await, _tasks: tasks })
    }

    pub(crate) fn addresses(&self, host: usize) -> io::Result<Addresses> {
        let hosts = &self.relay.hosts;
        let proxy = (Ipv4Addr::LOCALHOST, self.proxy.port()).into();
        Ok(Addresses {
            bind: hosts[host].private,
            advertise: hosts[host].public.local_addr()?,
            // The first two hosts are each other's seeds.
            seed: hosts[usize::from(host == 0)].public.local_addr()?,
            redis: if host < READERS { proxy } else { self.redis },
        })
    }

    /// Closes the readers' connections to Redis, and drops all packets between them and the writer.
    pub(crate) fn disconnect_readers(&self) {
        self.relay.is_cut.store(true, SeqCst);
        self.proxy.silence();
        self.proxy.cut();
    }

    pub(crate) fn reconnect_readers(&self) {
        self.relay.is_cut.store(false, SeqCst);
        self.proxy.release();
    }
}

struct Host {
    private: SocketAddr,
    public: UdpSocket,
}

struct Relay {
    hosts: Vec<Host>,
    is_cut: AtomicBool,
}

impl Relay {
    /// Delivers the packets that are addressed to the host `to`.
    async fn forward(self: Arc<Self>, to: usize) -> io::Result<()> {
        let mut packet = vec![0; usize::from(u16::MAX)];
        loop {
            let (len, source) = self.hosts[to].public.recv_from(&mut packet).await?;
            let Some(from) = self.hosts.iter().position(|host| host.private == source) else {
                continue;
            };
            let links_reader_and_writer = from.min(to) < READERS && from.max(to) == WRITER;
            if !(links_reader_and_writer && self.is_cut.load(SeqCst)) {
                self.hosts[from].public.send_to(&packet[..len], self.hosts[to].private).await?;
            }
        }
    }
}
