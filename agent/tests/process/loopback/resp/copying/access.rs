//! URLs, passwords, certificates and servers that refuse commands.

use super::{Sides, repeat, run};

#[test]
#[ignore = "needs redis-server"]
fn database_in_a_url_is_obeyed_or_refused() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.weft, 1, "SET k new;SELECT 2;SET k new");
    repeat(&mut sides.redis, 1, "SELECT 2;SET k old");
    let obeyed = ["/0/?timeout=5", "/00", "/+0", "/0#x", "/0?database=0", "/0?unknown=1"];
    let refused = ["?database=1", "?DB=1", "?%64b=1", "?n=1", "/0?db=2", "#/1", "?timeout=5;db=1"];
    for (suffixes, code) in [(&obeyed[..], 0), (&refused, 2)] {
        for suffix in suffixes {
            sides.copy("export", &format!("{}{suffix}", sides.url), code);
            assert_eq!(run::<String>(&mut sides.redis, "GET k"), "old", "{suffix}");
        }
    }
    let socket = format!("unix:{}/0", sides.server.directory().display());
    let tuned = format!("{}?socket_timeout=5", sides.url);
    for (url, keys) in [(format!("{socket}?db=0"), 1), (socket, 2), (tuned, 2)] {
        assert_eq!(sides.copy("export", &url, 0).summary["verified"], keys, "{url}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn replica_without_its_primary_is_refused() {
    let mut sides = Sides::start("redis-server");
    let port = weft_test_support::ports::reserve().port();
    run::<()>(&mut sides.redis, &format!("REPLICAOF 127.0.0.1 {port}"));
    sides.import(4).assert_one_line("not synchronised");
    run::<()>(&mut sides.redis, "REPLICAOF NO ONE");
    sides.import(0);
}

#[test]
#[ignore = "needs redis-server"]
fn password_is_taken_in_every_usual_form() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.redis, 1, "SET k v;ACL SETUSER ann on >other ~* +@read +info +select");
    let host = sides.server.addr().to_string();
    for password in ["", "secret@"] {
        run::<()>(&mut sides.redis, &format!("CONFIG SET requirepass {password}"));
        for (url, variable) in [
            ("redis://secret%40@HOST", ""),
            ("redis://HOST?password=secret%40", ""),
            ("redis://HOST/0?username=ann&password=other", ""),
            ("redis://HOST", "secret@"),
            ("redis://ann@HOST", "other"),
            ("redis://ann:other@HOST", "wrong"),
        ] {
            sides.env = vec![("REDISCLI_AUTH", variable.to_owned())];
            assert_eq!(sides.copy("import", &url.replace("HOST", &host), 0).summary["verified"], 1);
        }
    }
    let errors = sides.copy("import", &format!("redis://secret@{host}"), 4).errors;
    assert!(!errors.contains("secret") && !errors.contains("NOAUTH"), "{errors}");
}

#[cfg(feature = "brokers")]
#[test]
#[ignore = "needs redis-server, openssl and faketime"]
fn self_signed_certificate_is_accepted_if_trusted_and_current() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.redis, 1, "SELECT 1;SET k v;HSET h f v;CONFIG SET requirepass secret");
    let directory = sides.server.directory().to_owned();
    let [own, expired, missing] =
        ["own", "expired", "missing"].map(|it| directory.join(it).display().to_string());
    for (name, age) in [("own", "-1d"), ("expired", "-90d")] {
        let args = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
             -subj /CN=redis -keyout {name}.key -out {name}"
        );
        let mut command = std::process::Command::new("openssl");
        command.args(args.split(' ')).envs(weft_test_support::faketime::skew(age));
        let output = command.current_dir(&directory).output().expect("run openssl");
        assert!(output.status.success(), "{output:?}");
    }
    let signed = weft_test_support::certificates::Certificates::generate();
    let port = weft_test_support::ports::reserve().port();
    for (cert, key, trusted, host, problem) in [
        (&signed.cert, &*signed.key, &signed.ca, "127.0.0.1", None),
        (&signed.cert, &signed.key, &signed.ca, "localhost", Some("not valid for name")),
        (&signed.cert, &signed.key, &own, "127.0.0.1", Some("UnknownIssuer")),
        (&own, "own.key", &own, "127.0.0.1", None),
        (&own, "own.key", &expired, "127.0.0.1", Some("self-signed")),
        (&own, "own.key", &missing, "127.0.0.1", Some("cannot read the file")),
        (&expired, "expired.key", &expired, "127.0.0.1", Some("expired")),
    ] {
        let files = format!("tls-cert-file {cert} tls-key-file {key}");
        run::<()>(
            &mut sides.redis,
            &format!("CONFIG SET {files} tls-auth-clients no tls-port {port}"),
        );
        sides.env = vec![("SSL_CERT_FILE", trusted.clone())];
        let url = format!("rediss://:secret@{host}:{port}/1");
        match problem {
            Some(problem) => sides.copy("import", &url, 3).assert_one_line(problem),
            None => assert_eq!(sides.copy("import", &url, 0).summary["verified"], 2),
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn cause_that_affects_many_keys_is_reported_once() {
    let mut sides = Sides::start("redis-server");
    repeat(&mut sides.redis, 50, "HSET open# f v;HSET closed# f v");
    run::<()>(&mut sides.weft, "CONFIG SET min-replicas-to-write 1");
    let outcome = sides.import(1);
    outcome.assert_one_line("NOREPLICAS");
    assert_eq!(outcome.summary["failed"], 100);

    run::<()>(&mut sides.weft, "CONFIG SET min-replicas-to-write 0");
    run::<()>(&mut sides.redis, "ACL SETUSER default resetkeys ~open*");
    let outcome = sides.import(1);
    assert!(outcome.errors.contains("40 more keys"), "{}", outcome.errors);
    assert_eq!([&outcome.summary["copied"], &outcome.summary["failed"]], [50, 50]);

    run::<()>(&mut sides.redis, "ACL SETUSER default allkeys -hscan");
    sides.import(1).assert_one_line("because Redis at");
}
