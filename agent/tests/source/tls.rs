//! A follower's encrypted connections.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::PathBuf;

use weft_test_support::certificates::Certificates;

use crate::harness::{Config, Deployment, Entries, USERS, users};

#[test]
fn follower_accepts_only_a_server_that_its_authority_has_signed() {
    let (mut app, certificates) = (Deployment::new(USERS, &[users()]), Certificates::generate());
    let data = PathBuf::from(app.database.admin("SHOW data_directory"));
    for (from, name) in [(&certificates.cert, "server.crt"), (&certificates.key, "server.key")] {
        fs::copy(from, data.join(name)).unwrap();
        chown(data.join(name), Some(data.metadata().unwrap().uid()), None).unwrap();
    }
    let rules = "hostnossl all follower 127.0.0.1/32 reject\nhost all all 127.0.0.1/32 trust\n";
    fs::write(data.join("pg_hba.conf"), rules).unwrap();
    app.database.admin("ALTER SYSTEM SET ssl = on");
    app.database.server.restart();

    let trusting = |authority: &Certificates| {
        let mode = format!("verify-full&sslrootcert={}", authority.ca);
        Config::new(&app.database.url("follower").replace("disable", &mode), &app.tables)
    };
    trusting(&Certificates::generate()).check().exits(1, &["sslrootcert"]);
    app.config = trusting(&certificates);
    let follower = app.follower("first");
    app.settle(&follower);
    app.assert_follows_users(&Entries::new(&app.mesh, "users"));
}
