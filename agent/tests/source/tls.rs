//! A follower's encrypted connections.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;
use std::process::Command;

use weft_test_support::certificates::Certificates;

use crate::harness::{Config, Deployment, Entries, Mode, USERS, in_both_modes, users};
use crate::urls::Site;

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const UNTRUSTED: &[&str] = &["not signed by a trusted authority", "sslrootcert"];
const MISNAMED: &[&str] = &["does not name the host", "verify-ca"];

impl Site {
    fn openssl(&self, arguments: &str) {
        let mut openssl = Command::new("openssl");
        let output = openssl.args(arguments.split_whitespace()).current_dir(&self.home).output();
        assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{output:?}");
    }

    /// Makes `FILE.crt` and `FILE.key`, marked as a CA.
    fn self_sign(&self, file: &str, name: &str, options: &str) {
        self.openssl(&format!(
            "req -x509 {options} -subj /CN={name} -keyout {file}.key -out {file}.crt"
        ));
    }

    /// Without `extensions`, OpenSSL before 3.2 makes a certificate of version 1.
    fn issue(&self, file: &str, name: &str, issuer: &str, extensions: &str, days: i32) {
        self.openssl(&format!("req {NEW_KEY} -subj /CN={name} -keyout {file}.key -out request"));
        fs::write(self.home.path().join("extensions"), extensions).expect("a writable directory");
        let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.openssl(&format!(
            "x509 -req -in request -CA {issuer}.crt -CAkey {issuer}.key -days {days} {extensions} \
             -text -out {file}.crt"
        ));
    }

    /// Restarts the server with `chain`, which also ends in the authority for clients.
    fn serve(&mut self, chain: &[&str], rules: &str) {
        let data = PathBuf::from(self.database.admin("SHOW data_directory"));
        let own = |name| self.home.path().join(name);
        let read = |name| fs::read(own(format!("{name}.crt"))).expect("a certificate");
        fs::write(data.join("server.crt"), Vec::from_iter(chain.iter().flat_map(read)))
            .expect("write");
        fs::copy(own(format!("{}.key", chain[0])), data.join("server.key")).expect("a key");
        let owner = data.metadata().expect("a directory").uid();
        chown(data.join("server.key"), Some(owner), None).expect("permission");
        self.database.admin("ALTER SYSTEM SET ssl = on");
        self.admit(rules);
    }

    /// Compares with psql. The host has a name, which is not looked up.
    #[track_caller]
    fn verify(&self, host: &str, mode: &str, root: &str, words: &[&str]) {
        let options = format!("host={host}&hostaddr=127.0.0.1&sslmode={mode}&sslrootcert={root}");
        self.compare(&self.url(&options), &[], words);
    }
}

const ONLY_TLS: &str = "hostssl all follower 127.0.0.1/32 trust";

#[test]
fn each_mode_verifies_what_psql_verifies() {
    let mut site = Site::new();
    site.self_sign("root", "root", NEW_KEY);
    site.self_sign("other", "root", NEW_KEY);
    site.issue("middle", "middle", "root", "basicConstraints=critical,CA:TRUE", 1);
    site.issue("server", "common", "middle", "subjectAltName=DNS:db", 1);
    site.serve(&["server", "middle"], ONLY_TLS);
    for mode in ["allow", "prefer", "require"] {
        site.verify("db", mode, "", &[]);
    }
    site.verify("db", "disable", "", &["pg_hba.conf", "sslmode"]);
    for mode in ["require", "verify-ca", "verify-full"] {
        site.verify("db", mode, "root.crt", &[]);
        site.verify("db", mode, "other.crt", UNTRUSTED);
        site.verify("common", mode, "root.crt", if mode == "verify-full" { MISNAMED } else { &[] });
    }
    site.verify("db", "verify-ca", "missing.crt", &["cannot read `sslrootcert`", "check the path"]);
    site.verify("db", "verify-ca", "root.key", &["`sslrootcert` has no valid certificate"]);

    let url = |options| site.url(&format!("host=db&hostaddr=127.0.0.1&{options}"));
    let system = [("SSL_CERT_FILE", "root.crt")];
    site.compare(&url("sslmode=verify-ca&sslrootcert=other.crt"), &system, UNTRUSTED);
    // psql knows the first since version 16, and refuses the second.
    for options in ["sslrootcert=system", "sslmode=verify-full"] {
        site.check(&url(options), &system, &[]);
        site.check(&url(options), &[], UNTRUSTED);
    }
    let text = fs::read_to_string(site.home.path().join("root.crt")).unwrap();
    site.check(&url("sslmode=verify-full"), &[("PGSSLROOTCERT", &text)], &[]);

    site.admit("hostnossl all follower 127.0.0.1/32 trust");
    site.verify("db", "prefer", "", &[]);
    site.verify("db", "require", "", &["pg_hba.conf"]);
}

#[test]
fn certificates_from_the_manual_of_postgresql_are_verified() {
    let mut site = Site::new();
    site.self_sign("root", "root", "-newkey rsa:2048 -nodes -text");
    site.self_sign("other", "root", NEW_KEY);
    site.self_sign("alone", "db", "-newkey rsa:2048 -nodes -text");
    site.issue("plain", "db", "root", "", 1);
    site.issue("expired", "db", "root", "", -1);
    for version in ["TLSv1.2", "TLSv1.3"] {
        site.database.admin(&format!("ALTER SYSTEM SET ssl_max_protocol_version = '{version}'"));
        for (server, root) in [("alone", "alone.crt"), ("plain", "root.crt")] {
            site.serve(&[server], ONLY_TLS);
            site.compare(&site.url(""), &[], &[]);
            site.verify("db", "verify-full", root, &[]);
            site.verify("web", "verify-full", root, MISNAMED);
            site.verify("db", "verify-ca", "other.crt", UNTRUSTED);
        }
    }
    site.serve(&["expired"], ONLY_TLS);
    site.verify("db", "require", "", &[]);
    site.verify("db", "verify-ca", "root.crt", &["has expired"]);
    // Only an authority can issue a certificate.
    site.issue("forged", "db", "plain", "", 1);
    site.serve(&["forged", "plain"], ONLY_TLS);
    site.verify("db", "verify-ca", "root.crt", &["sslrootcert"]);
}

/// psql accepts these with the root alone.
#[test]
fn remedies_for_unusual_chains_work() {
    let mut site = Site::new();
    site.self_sign("root", "root", NEW_KEY);
    site.issue("middle", "middle", "root", "basicConstraints=critical,CA:TRUE", 1);
    site.issue("plain", "db", "middle", "", 1);
    site.issue("marked", "db", "root", "basicConstraints=critical,CA:TRUE", 1);
    let url = site.url("host=db&hostaddr=127.0.0.1&sslmode=verify-full");
    for (server, remedy, file) in
        [("plain", "the CA that signed it", "middle.crt"), ("marked", "server's own", "marked.crt")]
    {
        site.serve(&[server, "middle"], ONLY_TLS);
        site.check(&url, &[("PGSSLROOTCERT", "root.crt")], &[remedy]);
        site.check(&url, &[("PGSSLROOTCERT", file)], &[]);
    }
}

#[test]
fn unsupported_key_is_explained_unless_encryption_is_optional() {
    let mut site = Site::new();
    site.self_sign("server", "db", "-newkey ed448 -nodes");
    site.serve(&["server"], "host all follower 127.0.0.1/32 trust");
    site.compare(&site.url(""), &[], &[]);
    site.check(&site.url("sslmode=require"), &[], &["TLS failed", "P-256"]);
}

#[test]
fn client_certificate_authenticates_the_follower() {
    let mut site = Site::new();
    site.self_sign("root", "root", NEW_KEY);
    site.issue("client", "follower", "root", "", 1);
    site.serve(&["root"], ONLY_TLS);
    site.database.admin("ALTER SYSTEM SET ssl_ca_file = 'server.crt'");
    site.admit("hostssl all follower 127.0.0.1/32 cert");
    site.compare(&site.url("sslcert=client.crt&sslkey=client.key"), &[], &[]);
    site.compare(&site.url("sslcert=client.crt&sslkey=root.key"), &[], &["does not match"]);
    site.compare(&site.url("sslcert=client.crt"), &[], &["set both"]);
    site.compare(&site.url(""), &[], &["requires a valid client certificate", "sslcert"]);
}

#[test]
fn channel_binding_works_with_each_hash_and_is_enforced() {
    let mut site = Site::new();
    site.database.admin("ALTER ROLE follower PASSWORD 'secret'");
    let url = site.url("password=secret&channel_binding=require");
    for key in [NEW_KEY, "-newkey rsa:2048 -nodes"] {
        for hash in ["sha1", "sha256", "sha384", "sha512"] {
            site.self_sign("server", "db", &format!("{key} -{hash}"));
            site.serve(&["server"], "host all follower 127.0.0.1/32 scram-sha-256");
            site.compare(&url, &[], &[]);
        }
    }
    site.compare(&url.replace("require", "disable"), &[], &[]);
    site.compare(&format!("{url}&sslmode=disable"), &[], &["no channel binding"]);
    site.admit("host all follower 127.0.0.1/32 password");
    site.compare(&url, &[], &["no channel binding"]);
}

in_both_modes!(follower_accepts_only_a_server_that_its_authority_has_signed);
fn follower_accepts_only_a_server_that_its_authority_has_signed(mode: Mode) {
    let mut app = Deployment::new_in(mode, USERS, &[users()]);
    let certificates = Certificates::generate();
    let data = PathBuf::from(app.database.admin("SHOW data_directory"));
    for (from, name) in [(&certificates.cert, "server.crt"), (&certificates.key, "server.key")] {
        fs::copy(from, data.join(name)).expect("a writable directory");
        let owner = data.metadata().expect("a directory").uid();
        chown(data.join(name), Some(owner), None).expect("permission");
    }
    let rules = "host all follower 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n";
    fs::write(data.join("pg_hba.conf"), rules).expect("a writable file");
    app.database.admin("ALTER ROLE follower PASSWORD 'secret'");
    app.database.admin("ALTER SYSTEM SET ssl = on");
    app.database.server.restart();

    let trusting = |authority: &Certificates| {
        let options = format!("verify-full&channel_binding=require&sslrootcert={}", authority.ca);
        let url = app.database.url("follower:secret").replace("disable", &options);
        Config::with(mode, &url, &[], &app.tables)
    };
    trusting(&Certificates::generate()).check().exits(1, &["sslrootcert"]);
    app.config = trusting(&certificates);
    let follower = app.follower("first");
    app.settle(&follower);
    app.assert_follows_users(&Entries::new(&app.mesh, "users"));
}
