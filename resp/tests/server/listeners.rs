//! Binding TCP addresses and Unix sockets.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::net::{UnixListener, UnixStream};

use weft_resp::{Listen, Listener};

#[test]
fn bind_error_names_the_address_in_use() {
    let first = Listener::bind(&"127.0.0.1:0".parse().unwrap()).unwrap();
    let error = Listener::bind(first.addr()).unwrap_err();
    assert_eq!(error.error.kind(), ErrorKind::AddrInUse);
    assert!(error.to_string().contains(&first.addr().to_string()), "{error}");
}

#[test]
fn unix_socket_replaces_a_stale_file_and_removes_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    drop(UnixListener::bind(&path).unwrap());
    let listener = Listener::bind(&Listen::Unix(path.clone())).unwrap();
    UnixStream::connect(&path).unwrap();
    drop(listener);
    assert!(!path.exists());
}

#[test]
fn unix_socket_does_not_replace_a_live_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let _live = UnixListener::bind(&path).unwrap();
    let error = Listener::bind(&Listen::Unix(path.clone())).unwrap_err();
    assert!(error.to_string().contains("another process is listening"), "{error}");
    UnixStream::connect(&path).unwrap();
}

#[test]
fn unix_socket_neither_replaces_nor_removes_a_regular_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("socket");
    let listener = Listener::bind(&Listen::Unix(path.clone())).unwrap();
    fs::remove_file(&path).unwrap();
    fs::write(&path, "data").unwrap();
    drop(listener);
    let error = Listener::bind(&Listen::Unix(path.clone())).unwrap_err();
    assert!(error.to_string().contains("is not a socket"), "{error}");
    assert_eq!(fs::read_to_string(&path).unwrap(), "data");
}
