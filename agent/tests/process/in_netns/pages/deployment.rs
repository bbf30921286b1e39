//! Follows the guides to connecting hosts and to deployment from top to bottom.

use super::machines::{Machines, NAMES};
use super::page::{Page, read};

pub(super) const GUIDE: &str = "docs/operations/deployment.md";
pub(super) const CONNECTING: &str = "docs/operations/connecting.md";

const NOT_RUN: &[(&str, &str)] = &[
    ("sysctl -w net.core.", "changes the whole machine, not a namespace"),
    ("weft dashboard --agent http://10.0.0.5:8080/weft ", "needs the reader's own service"),
    ("export WEFT_CLUSTER=", "is for a service; the suite `containers` runs two"),
    ("gunicorn ", "needs the reader's own service"),
];

#[test]
#[ignore = "needs root"]
fn deployment_guide_works_as_written() {
    let (mut page, mut hosts) = (Page::open(GUIDE), Machines::new());
    let mut connecting = Page::open(CONNECTING);
    several_hosts(&mut connecting, &mut hosts);
    connecting.finish(NOT_RUN);
    for section in [one_machine, broker, operation, proxy, replicas, systemd] {
        section(&mut page, &mut hosts);
        hosts.kill_agents(&NAMES);
    }
    kubernetes(&mut page);
    page.finish(NOT_RUN);
}

/// Checks that the excerpts are from the manifest that the suite `containers` runs.
fn kubernetes(page: &mut Page) {
    let manifest = read("examples/containers/kubernetes/shop.yaml");
    for text in ["publishNotReadyAddresses", "enableServiceLinks", "initContainers"] {
        let mut lines = manifest.lines();
        for line in page.take(text).text.lines() {
            assert!(lines.any(|it| it == line), "shop.yaml lacks {line:?} at this position");
        }
    }
}

fn one_machine(page: &mut Page, hosts: &mut Machines) {
    hosts.run(&page.take("--name a"));
    let [members, watch] = &page.take("$ weft members").steps()[..] else { panic!("two commands") };
    hosts.step(members);
    let watcher = hosts.on("a").start(&watch.command, &watch.output);
    hosts.on("a").run(&inline("weft invalidate -n"));
    watcher.wait_for(&page.take("a/1 users").text);
}

fn several_hosts(page: &mut Page, hosts: &mut Machines) {
    hosts.run(&page.take("mkdir"));
    hosts.run(&page.take("weft wait"));
    hosts.kill_agents(&NAMES);
    hosts.run(&page.take("--multicast"));
    hosts.wait_for_mesh();
    hosts.kill_agents(&NAMES);
}

fn broker(page: &mut Page, hosts: &mut Machines) {
    hosts.write(&page.take("broker = "));
    hosts.on("a").run("umask 077; echo secret > /etc/weft/broker-password");
    hosts.on("a").run("weft config check /etc/weft/weft.toml");
}

fn operation(page: &mut Page, hosts: &mut Machines) {
    hosts.write(&page.take("bind = "));
    hosts.run(&page.take("weft config check"));
    hosts.wait_for_mesh();

    // The later sections find their peers through this file.
    hosts.run(&page.take("> /etc/weft/seeds"));
    let edited = format!(r#"{}\nlog = "info,weft=info"\nzone = "z""#, inline("seed = "));
    hosts.run_on_each(&format!("sed -i 's|^seed.*|{edited}|' /etc/weft/weft.toml"));
    hosts.run_on_each("weft config check /etc/weft/weft.toml");
    hosts.run(&page.take("$ weft reload"));

    rotate_key(page, hosts);

    hosts.kill_agents(&["b"]);
    hosts.run(&page.take("$ weft check --healthy"));
    hosts.run(&page.take("weft forget"));
    hosts.on("a").wait_for_success("weft check --healthy");
}

fn rotate_key(page: &mut Page, hosts: &mut Machines) {
    hosts.run(&page.take("> new.key"));
    let ids = || {
        let status = hosts.on("c").run("weft status --output json");
        let mut status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        serde_json::from_value::<Vec<String>>(status["keys"].take()).expect("key IDs")
    };
    hosts.run_on_each(&inline("weft keys add"));
    let [old, new] = &ids()[..] else { panic!("two keys") };
    for step in ["weft keys use", "weft keys drop"] {
        let command = inline(step).replace("NEW-ID", new).replace("OLD-ID", old);
        // An agent refuses a step until it has heard that the others completed the previous one.
        for name in NAMES {
            hosts.on(name).wait_for_success(&command);
        }
    }
    assert_eq!(ids(), [new.as_str()]);
    hosts.run_on_each("cat new.key > /etc/weft/key");
}

fn proxy(page: &mut Page, hosts: &mut Machines) {
    hosts.run(&page.take("--http-origin"));
    hosts.on("a").run(
        r#"curl -fsS -H 'Host: weft.example.com' -H "Authorization: Bearer $(< /etc/weft/token)" \
           http://127.0.0.1:7980/v1/members"#,
    );
}

fn replicas(page: &mut Page, hosts: &mut Machines) {
    hosts.run(&page.take("--replicated carts"));
    hosts.wait_for_mesh();
    hosts.run(&page.take("$ weft set"));
}

/// Runs the voters' settings without the unit. The suite `systemd` runs the guide's own blocks.
fn systemd(page: &mut Page, hosts: &mut Machines) {
    for text in ["systemctl enable", "=token:", "resp = ", "groupadd", "=users:"] {
        page.take(text);
    }
    hosts.write(&Page::open("docs/operations/strong.md").take("voters = "));
    let command = "weft agent --config /etc/weft/weft.toml";
    let _agents = NAMES.map(|name| hosts.on(name).start(command, "peer started"));
    hosts.wait_for_mesh();
    hosts.on("c").run("weft lock backup -- true");
}

/// Returns the guide's first code span that starts with `start`.
fn inline(start: &str) -> String {
    let guide = read(GUIDE);
    let span = guide.split('`').find(|span| span.starts_with(start));
    span.unwrap_or_else(|| panic!("the guide has no `{start}`")).to_owned()
}
