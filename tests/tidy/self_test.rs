//! Runs each rule on injected violations, and on similar code that it must accept.

use crate::boundary::Boundary;
use crate::conventions::{self, Pattern};
use crate::graph::Graph;
use crate::layers::{self, layer};
use crate::source::{self, Source};
use crate::{BANS, assert_none};

const ROOT: &str = "mod low; mod mid; mod high; mod top; pub use high::Public;";

/// Checks the order of a four-layer package in which the file at `path` contains `code`.
fn order(path: &str, code: &str) -> Vec<String> {
    let high = ("src/high.rs", "pub struct Public;");
    let sources = source::parse(&[("src/lib.rs", ROOT), high, (path, code)]);
    let order =
        [layer("low"), layer("mid"), layer("high").except(&["low"]), layer("top").only(&["high"])];
    layers::check_order(&Graph::new(&sources, "src"), &order)
}

/// Checks for cycles in a module `outer` that defines `Shared` and has the children `a`, `b`, `c`.
fn cycles(files: &[(&str, &str)]) -> Vec<String> {
    let outer = "mod a; mod b; mod c; #[cfg(test)] mod fixture; pub use a::A; struct Shared(b::B);";
    let parents = [("src/lib.rs", "mod outer;"), ("src/outer/mod.rs", outer)];
    layers::check_cycles(&Graph::new(&source::parse(&[&parents, files].concat()), "src"))
}

/// Checks the boundary `mid` around the service `low`, if the file at `path` contains `code`.
fn boundary(path: &str, code: &str) -> Vec<String> {
    let root = ("src/lib.rs", "mod low; mod mid; mod high; mod top; pub use low::Replica;");
    let low = ("src/low/mod.rs", "pub struct Replica; pub use other::Error;");
    let mid = ("src/mid.rs", "pub type Alias = crate::low::Replica; fn f() { x.replicas }");
    let rule =
        Boundary { file: "mid", services: &["low"], exempt: &["top"], members: &["replicas"] };
    rule.check(&source::parse(&[root, low, mid, (path, code)]), "src")
}

fn file(path: &str, code: &str) -> Source {
    source::parse(&[(path, code)]).remove(0)
}

fn bans(path: &str, code: &str) -> Vec<String> {
    let source = file(path, code);
    BANS.iter().flat_map(|ban| ban.check(&source)).collect()
}

#[track_caller]
fn assert_one(violations: &[String], expected: &str) {
    assert!(
        matches!(violations, [violation] if violation.contains(expected)),
        "expected one violation containing {expected:?}, got {violations:?}"
    );
}

#[test]
fn boundary_rejects_services_in_the_core() {
    for code in [
        "use crate::low::Replica;",
        "use crate::Replica;",
        "fn f(_: crate::low::Error) {}",
        "fn f() { services.replicas.stop() }",
        "fn f() { mesh.replicas().stop() }",
        "fn f() { let Services { replicas, .. } = services; }",
    ] {
        assert_one(&boundary("src/high/a.rs", code), "add a method for that to src/mid.rs");
        assert_none(boundary("src/top.rs", code));
    }
    assert_none(boundary("src/high/a.rs", "fn f(replicas: crate::mid::Alias) {}"));
}

#[test]
fn order_rejects_upward_imports() {
    for (path, code) in [
        ("src/low.rs", "\nuse crate::high::X;"),
        ("src/low.rs", "\nuse crate::{low::X, high::{self as h, Y}};"),
        ("src/low/mod.rs", "\nuse super::high::*;"),
        ("src/low/a/b.rs", "\nuse super::super::super::high::X;"),
        ("src/low.rs", "mod inline {\nuse super::super::high::X; }"),
    ] {
        assert_one(&order(path, code), &format!("{path}:2: `low` uses `high`"));
    }
}

#[test]
fn order_rejects_upward_paths_in_code_and_macros() {
    for code in [
        "fn f() { crate::high::X::new() }",
        "struct S(Vec<crate::high::X>);",
        "fn f() { assert!(g(crate::high::X)) }",
        "macro_rules! m { () => { $crate::high::f() } }",
        "m! { use crate::{low, high::X}; }",
        "#[cfg(any(test, unix))] use crate::high::X;",
    ] {
        assert_one(&order("src/low.rs", code), "`low` uses `high`");
    }
}

#[test]
fn order_follows_reexports() {
    assert_one(&order("src/low.rs", "use crate::Public;"), "`low` uses `high`");
    assert_one(&order("src/low.rs", "use super::*; fn f(_: Public) {}"), "`low` uses `high`");
}

#[test]
fn order_rejects_excluded_lower_layers() {
    assert_one(&order("src/high/x.rs", "use crate::low::X;"), "excludes");
    assert_one(&order("src/top.rs", "use crate::mid::X;"), "excludes");
}

#[test]
fn order_rejects_unlisted_module() {
    assert_one(&order("src/lib.rs", "mod new;"), "`new` has no layer");
}

#[test]
fn order_accepts_downward_imports_tests_and_text() {
    for (path, code) in [
        ("src/mid.rs", "use crate::low::X; use other::high::Y;"),
        ("src/top.rs", "use crate::Public;"),
        ("src/low.rs", "mod high {} use high::X;"),
        ("src/low.rs", "/// [`crate::high`]\nconst S: &str = \"crate::high\"; // crate::high"),
        ("src/low.rs", "#[cfg(test)] mod tests { use crate::high::X; }"),
        ("src/low.rs", "impl S { #[cfg(all(test, unix))] fn f(_: crate::high::X) {} }"),
        ("src/low/tests.rs", "use crate::high::X;"),
    ] {
        assert_none(order(path, code));
    }
}

#[test]
fn cycle_is_reported_with_each_edge() {
    let violations = cycles(&[
        ("src/outer/a.rs", "use super::b::B;"),
        ("src/outer/b/deep.rs", "\nuse crate::outer::c::C;"),
        ("src/outer/c.rs", "fn f() { super::a::g() }"),
    ]);
    assert_one(&violations, "outer::a -> outer::b at src/outer/a.rs:1");
    assert_one(&violations, "outer::b -> outer::c at src/outer/b/deep.rs:2");
    assert_one(&violations, "outer::c -> outer::a at src/outer/c.rs:1");
}

#[test]
fn cycle_is_found_through_reexports_and_globs() {
    for code in ["use super::A;", "use super::*; struct B(A);"] {
        let violations =
            cycles(&[("src/outer/a.rs", "use super::b::B;"), ("src/outer/b.rs", code)]);
        assert_one(&violations, "outer::b -> outer::a");
    }
}

#[test]
fn cycle_is_found_at_any_depth() {
    let code = "mod x { use super::y::Y; } mod y { use super::x::X; }";
    assert_one(&cycles(&[("src/outer/a.rs", code)]), "outer::a::x -> outer::a::y");
}

#[test]
fn cycle_check_ignores_ancestors_and_test_modules() {
    assert_none(cycles(&[
        ("src/outer/a.rs", "use super::{Shared, b::B, c::C};"),
        ("src/outer/b.rs", "use super::{Shared, c::C}; #[cfg(test)] use super::A;"),
        ("src/outer/fixture.rs", "mod x { use super::y::Y; } mod y { use super::x::X; }"),
    ]));
}

#[test]
fn header_must_be_on_the_first_line() {
    for code in ["", "use x;", "//!", "//! a", "/// An item.\nstruct S;", "\n//! Too late."] {
        assert_one(&conventions::check_header(&file("src/x.rs", code)), "start the file");
    }
    assert_none(conventions::check_header(&file("src/x.rs", "//! Packet encoding.")));
}

#[test]
fn inner_allow_is_rejected() {
    let check = |code| conventions::check_inner_allows(&file("src/x.rs", code));
    assert_one(&check("#[cfg(test)] mod tests {\n#![allow(unused)] }"), "src/x.rs:2");
    assert_none(check("#![expect(unused, reason = \"example\")]"));
}

#[test]
fn literal_finding_code_is_rejected() {
    let check = |code| conventions::check_finding_codes(&file("src/x.rs", code));
    assert_one(&check("fn f() { Finding::new(\n\"alone\") }"), "declare the code");
    assert_none(check("fn f() { Finding::new(code::ALONE) }"));
}

#[test]
fn root_glob_is_rejected() {
    let check = |code| conventions::check_root_globs(&file("src/x.rs", code));
    assert_one(&check("use crate::*;"), "by name");
    assert_none(check("use crate::Kind::*;"));
}

#[test]
fn every_ban_applies_in_each_of_its_directories() {
    for ban in BANS {
        let names = match &ban.pattern {
            Pattern::Paths(paths) => paths,
            Pattern::Word(word) => std::slice::from_ref(word),
        };
        for name in names {
            for directory in ban.within {
                let source = file(&format!("{directory}/x.rs"), &format!("m!({name});"));
                assert_one(&ban.check(&source), ban.reason);
            }
        }
    }
}

#[test]
fn bans_see_through_groups_and_aliases() {
    assert_one(&bans("src/x.rs", "use std::thread::{sleep, spawn};"), "`thread::sleep`");
    assert_one(&bans("src/x.rs", "use std::thread as t; fn f() { t::sleep(D) }"), "deadline");
    assert_one(&bans("cache/src/x.rs", "use weft_proto::{id, wire::Packet};"), "identifiers");
}

#[test]
fn banned_words_apply_to_test_code() {
    assert_one(&bans("src/x/tests.rs", "fn f() { unsafe {} }"), "`unsafe`");
}

#[test]
fn bans_ignore_text_tests_and_other_directories() {
    for (path, code) in [
        ("src/x.rs", "/// unsafe\nconst S: &str = \"tracing::info\"; /* unsafe */"),
        ("src/x.rs", "#![deny(unsafe_op_in_unsafe_fn)] use std::collections::HashMap;"),
        ("src/net/sys/linux.rs", "fn f() { unsafe {} }"),
        ("cache/src/raw.rs", "fn f() { unsafe {} }"),
        ("src/network.rs", "use weft_proto::id;"),
        ("proto/src/x.rs", "#[cfg(test)] mod tests { use std::collections::HashMap; }"),
        ("src/x/tests.rs", "fn f() { std::thread::sleep(D) }"),
    ] {
        assert_none(bans(path, code));
    }
}

#[test]
fn injected_bugs_need_no_conditional_code() {
    let check = |code: &str| conventions::check_injected_bugs(&file("src/x.rs", code));
    assert_one(&check("struct S {\n#[cfg(feature = \"planted\")]\nis_late: bool }"), "x.rs:2");
    assert_one(&check("fn f() {\n#[cfg(test)]\nif self.bugs.is_late {} }"), "x.rs:2");
    assert_one(&check("fn f() {\nif cfg!(feature = \"planted\") {}\n}"), "x.rs:2");
    assert_none(check("#[cfg(feature = \"planted\")]\npub(crate) use a::B;"));
}
