//! The broker settings: conflicts, secrets in errors and output, and reloading.

use std::fs;

use weft_test_support::servers::Server;

use super::{SECRET, client, weft_with};
use crate::agents::{Agent, AgentSpec};
use crate::support::WEFT;

/// `weft config` does not connect to it.
const LOCAL: &str = "redis://127.0.0.1:1";

#[test]
fn udp_settings_conflict_under_their_own_names() {
    for (flag, value) in [
        ("--bind", "127.0.0.1:7946"),
        ("--advertise", "127.0.0.1:7946"),
        ("--seed", "127.0.0.1:7946"),
        ("--multicast", "239.255.7.9:7946"),
        ("--multicast-interface", "lo"),
    ] {
        let (code, text) = weft_with(&["config", "print", flag, value], &[("WEFT_BROKER", LOCAL)]);
        let expected = format!("weft: {flag}: {} applies only to UDP, but WEFT_BROKER", &flag[2..]);
        assert!(code == 78 && text.starts_with(&expected), "{text}");
        let args = ["config", "print", "--broker", "off", "--bind", "127.0.0.1:1"];
        assert_eq!(weft_with(&args, &[("WEFT_BROKER", LOCAL)]).0, 0);
    }
}

#[test]
fn printed_configuration_loads_again() {
    let (code, text) = weft_with(&["config", "print", "--broker", LOCAL], &[]);
    assert!(code == 0 && text.contains(&format!("\nbroker = \"{LOCAL}\"\n")), "{text}");
    let file = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&file, &text).expect("write the file");
    let path = file.path().to_str().expect("UTF-8");
    assert_eq!(weft_with(&["config", "print", "-c", path], &[]), (0, text));
}

#[test]
fn output_and_errors_hide_the_secrets_of_urls() {
    let url = format!("redis://ann:{SECRET}@127.0.0.1:1");
    let (remote, link) = (url.replace("127.0.0.1", "cache.invalid"), format!("--link=us={url}"));
    let (no_scheme, no_host) = (url.replace("redis://", ""), format!("redis://ann:{SECRET}"));
    let option = format!("{LOCAL}?password={SECRET}");
    for (args, code, expected) in [
        (&["--broker", &url][..], 0, "# broker: redis://127.0.0.1:1, the rest is not shown"),
        (&["--broker", &url], 0, "other users of this host can read"),
        (&["--broker", &option], 0, "unknown option `password`"),
        (&["--broker", &remote], 78, "--broker: redis://cache.invalid:1 is on another host"),
        (&["--broker", &no_scheme], 78, "no scheme"),
        (&["--broker", &no_host], 78, "port"),
        (&["--gateway-broker", &url], 78, "requires a link"),
        (&["--seed", &url], 78, "--seed: a URL with credentials"),
        (&["--gateway", &url], 78, "--gateway: a URL with credentials"),
        (&[&link], 78, "--link: a URL with credentials"),
        (&[&url], 2, "unexpected argument 'redis://...'"),
        (&[&format!("--insecure={url}")], 2, "--insecure"),
    ] {
        let (actual, text) = weft_with(&[&["config", "print"], args].concat(), &[]);
        assert!(actual == code && text.contains(expected), "{args:?}: {actual}: {text}");
    }
    assert_eq!(weft_with(&["agent", "--help"], &[("WEFT_BROKER", &url)]).0, 0);

    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().to_str().expect("UTF-8");
    for value in [url.clone(), format!("\"{url}"), format!("\"{url}\\q\""), format!("[\"{url}\"]")]
    {
        fs::write(&file, format!("\nbroker = {value}\n")).expect("write the file");
        let (code, text) = weft_with(&["config", "check", path], &[]);
        assert!(code == 78 && text.contains(":2: "), "{text}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn reload_reports_a_changed_password_and_keeps_the_connection() {
    let server = Server::redis(&["--requirepass", SECRET]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let write = |text: &str| fs::write(&file, text).expect("write the file");
    let setting = format!("broker = \"redis://:{SECRET}@{}\"", server.addr());
    write(&setting);
    let agent =
        Agent::start(AgentSpec::new(WEFT, ["--config", file.path().to_str().expect("UTF-8")]));
    assert!(!client(&agent, &["reload"]).1.contains("broker"));
    write(&setting.replace(SECRET, "another"));
    assert!(client(&agent, &["reload"]).1.contains("restart required: broker\n"));
    write("seed = [\"127.0.0.1:1\"]");
    let (_, text) = client(&agent, &["reload"]);
    assert!(text.contains("restart required: bind, broker") && !text.contains("seed"), "{text}");
    assert_eq!(super::status(&agent)["broker"]["connected"], true);
}
