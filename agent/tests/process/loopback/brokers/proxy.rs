//! Agents that reach their broker through nginx, which terminates TLS.

use std::process::Command;

use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::wait_until;

use super::{broker_agent, has_finding};
use crate::agents::Agent;
use crate::support::{TIMEOUT, publish_on_all, wait_for_agreement, wait_for_convergence};

/// `url` returns the broker's URL for the proxy's address, without the certificate files.
fn survives_a_proxy_kill(broker: &Server, url: impl FnOnce(&str) -> String) {
    let Certificates { ca, cert, key, .. } = &Certificates::generate();
    let mut nginx = Server::new(|directory, port| {
        let config = format!(
            "load_module /usr/lib/nginx/modules/ngx_stream_module.so; daemon off; \
             master_process off; pid pid; events {{}} stream {{ server {{ \
             listen 127.0.0.1:{port} ssl; ssl_certificate {cert}; ssl_certificate_key {key}; \
             ssl_client_certificate {ca}; ssl_verify_client on; proxy_pass {}; }} }}",
            broker.addr()
        );
        std::fs::write(directory.join("nginx.conf"), config).expect("write the file");
        let mut command = Command::new("nginx");
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory);
        command
    });
    nginx.restart();
    let url = url(&nginx.addr().to_string());
    let url = format!("{url}ca_file={ca}&cert_file={cert}&key_file={key}");
    let agents = ["a", "b"].map(|name| Agent::start(broker_agent(name, &url)));
    wait_for_agreement(&agents);

    nginx.kill();
    wait_until("both agents report the outage", TIMEOUT, || {
        agents.iter().all(|agent| has_finding(agent, "broker_disconnected"))
    });
    publish_on_all(&agents, "during", 100);
    nginx.restart();
    wait_for_convergence(&agents, 200, TIMEOUT);
}

#[test]
#[ignore = "needs nats-server, nginx and openssl"]
fn mesh_over_nats_survives_a_kill_of_its_tls_proxy() {
    survives_a_proxy_kill(&Server::nats(&[]), |at| format!("nats+tls://{at}?tls_first=true&"));
}

#[test]
#[ignore = "needs redis-server, nginx and openssl"]
fn mesh_over_redis_survives_a_kill_of_its_tls_proxy() {
    survives_a_proxy_kill(&Server::redis(&[]), |at| format!("rediss://{at}?"));
}
