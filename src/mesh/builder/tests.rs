//! Tests of the builder. They pass variables as values, and never change the environment.

use std::ffi::OsString;
use std::net::UdpSocket;
use std::os::unix::ffi::OsStringExt as _;

use tempfile::NamedTempFile;
use weft_proto::member::MemberConfig;
use weft_test_support::ports;

use super::*;
use crate::setting::variables::Variables;

const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Applies variables of the form `SEED=a;BIND=b`.
fn configured(builder: MeshBuilder, variables: &str) -> MeshBuilder {
    let pairs = variables.split(';').filter_map(|pair| pair.split_once('='));
    let pairs = pairs.map(|(name, value)| (format!("WEFT_{name}").into(), value.into()));
    builder.with_variables(&Variables::new(pairs))
}

fn shop(variables: &str) -> MeshBuilder {
    configured(Mesh::builder("shop"), variables)
}

async fn refusal(builder: MeshBuilder) -> String {
    builder.start().await.expect_err("the start should fail").to_string()
}

#[test]
fn failure_detector_and_probe_interval_reach_the_node() {
    let member = |builder: MeshBuilder| {
        let (cluster, profile) = (ClusterName::new("shop").unwrap(), builder.profile().unwrap());
        builder.settings(cluster, &profile, &Registry::new(Horizon::alone())).unwrap().node.member
    };
    assert_eq!(member(Mesh::builder("shop")), MemberConfig::lan());
    let second = Duration::from_secs(1);
    let wan = Mesh::builder("shop").probe_interval(second).failure_detector(FailureDetector::Wan);
    assert_eq!(member(wan), MemberConfig::wan().with_probe_period(second));
}

#[tokio::test]
async fn excessive_send_interval_is_refused_with_its_remedy() {
    for interval in [Duration::from_micros(100_001), Duration::MAX] {
        let error = refusal(Mesh::builder("shop").send_interval(interval)).await;
        assert!(error.starts_with("send_interval: ") && error.contains("0 to 100ms"), "{error}");
    }
}

#[test]
fn variables_have_the_effect_of_their_methods_with_any_padding() {
    let group = "239.1.1.1:7946".parse().unwrap();
    let expected = Mesh::builder("other")
        .name("a")
        .region("eu")
        .zone("z")
        .separate_regions()
        .scope("users = us".parse().unwrap())
        .seeds(["a", "b:1"])
        .min_members(2)
        .insecure(true)
        .horizon_policy(HorizonPolicy::Strict)
        .failure_detector(FailureDetector::Wan)
        .probe_interval(Duration::from_secs(2))
        .send_interval(Duration::from_millis(4))
        .advertise("10.0.0.5:0".parse().unwrap())
        .bind("0.0.0.0:7000".parse().unwrap())
        .multicast(Multicast { group, interfaces: vec!["eth0".to_owned()] })
        .key(KEY.parse().unwrap());
    let expected = format!("{:?}", configured(expected, ""));
    let plain = format!(
        "CLUSTER=other;NAME=a;REGION=eu;ZONE=z;SEPARATE_REGIONS=yes;SCOPE=users = us;SEED=a, b:1,;\
         MIN_MEMBERS=2;INSECURE=TRUE;HORIZON=Strict;FAILURE_DETECTOR=wan;PROBE_INTERVAL=2s;\
         ADVERTISE=10.0.0.5;BIND=:7000;MULTICAST={group};MULTICAST_INTERFACE=eth0;KEY={KEY};\
         SEND_INTERVAL=4ms;KEY_FILE=;BROKER=off;HTTP=ignored;"
    );
    for padding in ["", " ", "\r\n", "\u{feff}", "\u{a0}\t"] {
        let pad = |pair: &str| pair.replacen('=', &format!("={padding}"), 1) + padding + ";";
        let earlier = Mesh::builder("shop").seed("replaced:1").key_file("/replaced");
        let builder = configured(earlier, &plain.split(';').map(pad).collect::<String>());
        assert_eq!(format!("{builder:?}"), expected, "{padding:?}");
    }
}

#[tokio::test]
async fn bad_variable_is_named_with_its_remedy() {
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    for (variables, name, remedy) in [
        ("SEED=a b", "SEED", "commas"),
        ("SEED=,", "SEED", "one or more"),
        ("SEEDS=a", "SEED", "WEFT_SEEDS"),
        ("KEYFILE=a", "KEY_FILE", "WEFT_KEYFILE"),
        ("SEED=web-1", "KEY_FILE", "openssl rand"),
        ("SEED=web-1;BIND=7947", "BIND", "use :7947"),
        (&format!("BIND={}", taken.local_addr().unwrap()), "BIND", "its own port"),
        ("ADVERTISE=0.0.0.0", "ADVERTISE", "own IP"),
        ("HORIZON=hard", "HORIZON", "available or strict"),
        ("SEND_INTERVAL=4", "SEND_INTERVAL", "4s would delay invalidations too long: use 0 to"),
        ("SEND_INTERVAL=-1ms", "SEND_INTERVAL", "use 0 to 100ms"),
        ("KEY=abc", "KEY", "weft keys new"),
        ("KEY_FILE=/missing", "KEY_FILE", "give the path"),
        (&format!("KEY={KEY};KEY_FILE=a"), "KEY_FILE", "only one"),
        ("MULTICAST_INTERFACE=lo", "MULTICAST_INTERFACE", "set WEFT_MULTICAST"),
        ("SEPARATE_REGIONS=1;BIND=0", "REGION", "no region"),
        ("BROKER=redis://a", "BROKER", "MeshBuilder::broker"),
    ] {
        let error = refusal(shop(variables)).await;
        assert!(error.starts_with(&format!("WEFT_{name}: ")) && error.contains(remedy), "{error}");
    }
    let binary = Variables::new([("WEFT_SEED".into(), OsString::from_vec(vec![0xff]))]);
    assert!(refusal(Mesh::builder("shop").with_variables(&binary)).await.contains("UTF-8"));
}

#[test]
fn error_does_not_quote_a_secret_in_any_variable() {
    let names = "CLUSTER NAME REGION ZONE SEPARATE_REGIONS SCOPE SEED MIN_MEMBERS INSECURE HORIZON \
                 FAILURE_DETECTOR PROBE_INTERVAL SEND_INTERVAL ADVERTISE BIND BROKER MULTICAST KEY \
                 KEY_FILE";
    for name in names.split(' ') {
        for value in
            [format!("\"{KEY}\""), format!("{KEY} # v1.0\n{KEY}"), format!("udp://a:{KEY}@b")]
        {
            let error = shop(&format!("{name}={value}")).check_environment().unwrap_err();
            assert_eq!(error.name, format!("WEFT_{name}"));
            assert!(!error.problem.contains(&KEY[..8]), "{error:?}");
        }
    }
}

#[test]
fn default_address_is_loopback_unless_another_host_may_be_involved() {
    for (variables, ip) in [
        ("", "127.0.0.1"),
        (&format!("SEED=localhost,7947;KEY={KEY}"), "127.0.0.1"),
        ("SEED=[::1]", "::1"),
        ("SEED=localhost,web-1", "0.0.0.0"),
        ("SEED=file:/seeds", "0.0.0.0"),
        (&format!("KEY={KEY}"), "0.0.0.0"),
        ("INSECURE=1", "0.0.0.0"),
        ("ADVERTISE=10.0.0.5", "0.0.0.0"),
        ("MULTICAST=239.1.1.1:7946", "0.0.0.0"),
        ("SEED=[2001:db8::1]", "::"),
    ] {
        assert_eq!(shop(variables).default_ip().to_string(), ip, "{variables}");
    }
}

#[tokio::test]
async fn copies_on_one_host_meet_even_after_the_first_is_replaced() {
    let ports = vec![ports::reserve().port(), ports::reserve().port()];
    let start = async |members| {
        let mesh = shop("").start_among(Program::Service, ports.clone()).await.unwrap();
        assert!(mesh.ready().await);
        assert_eq!(mesh.status().members_alive, members);
        mesh
    };
    let (first, _second) = (start(1).await, start(2).await);
    let error = shop("").start_among(Program::Service, ports.clone()).await.unwrap_err();
    assert!(error.to_string().contains("all in use"), "{error}");
    first.leave().await;
    let is_free = || UdpSocket::bind((Ipv4Addr::LOCALHOST, ports[0])).is_ok();
    weft_test_support::wait_until("the port is free", Duration::from_secs(60), is_free);
    start(2).await;
}

#[tokio::test]
async fn key_file_is_read_in_any_text_encoding() {
    let (file, second) = (NamedTempFile::new().unwrap(), "AB".repeat(32));
    let text = format!("\u{feff}# Keys\r\n {KEY} # first\r\n\r\n{second}\t");
    let keys: [Key; 2] = [KEY.parse().unwrap(), second.parse().unwrap()];
    let latin = [b"# cl\xe9\n", format!("{KEY}\u{2060}\n{second}").as_bytes()].concat();
    let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [utf16, text.into_bytes(), latin] {
        std::fs::write(&file, bytes).unwrap();
        assert_eq!(Mesh::builder("shop").key_file(&file).keys, keys);
        assert_eq!(shop(&format!("KEY_FILE={}", file.path().display())).keys, keys);
    }
    std::fs::write(&file, format!("\n{KEY}0")).unwrap();
    let error = refusal(Mesh::builder("shop").key_file(&file)).await;
    assert!(error.starts_with("key_file: ") && error.contains("line 2") && !error.contains(KEY));
}
