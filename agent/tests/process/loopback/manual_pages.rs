//! `weft man`.

use std::fs;

use super::client_errors::{EXIT_AGENT, assert_exit, text};
use crate::support::weft;

#[test]
fn man_writes_a_page_for_every_visible_command() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("share/man 1");
    let output = weft(&["man", "--dir", dir.to_str().unwrap()]);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(text(&output.stdout).lines().count(), fs::read_dir(&dir).unwrap().count());
    let page = |name: &str| fs::read_to_string(dir.join(format!("{name}.1")));
    let main = page("weft").unwrap();
    assert_eq!(text(&weft(&["man"]).stdout), main);

    let references: Vec<&str> = main.lines().filter_map(|line| line.strip_suffix("(1)")).collect();
    assert!(references.contains(&"weft\\-top"), "{main}");
    for name in references.iter().map(|name| name.replace('\\', "")) {
        let page = page(&name).unwrap();
        assert!(page.contains(".SH EXAMPLES\n") && page.contains("EXIT CODES"), "{page}");
    }
    let top = page("weft-top").unwrap();
    assert!(top.contains(".nf\nweft top\nweft top \\-\\-once\n"), "{top}");
    assert!(top.contains(".TP\n\\fB130\\fR\ninterrupted") && top.contains("WEFT_AGENT"), "{top}");
    // `-h` omits this flag.
    assert!(page("weft-agent").unwrap().contains("Availability zone of this peer"));
    assert!(page("weft-keys-add").is_ok() && page("weft-demo-peer").is_err());

    let file = dir.join("weft.1");
    assert_exit(&weft(&["man", "--dir", file.to_str().unwrap()]), EXIT_AGENT, &["weft.1", "--dir"]);
}
