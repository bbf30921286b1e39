//! Compares the documented names of the published crates with `tests/surface/rust.txt`.
//!
//! Programs may rely on them, so adding or removing one must be a visible edit of that list.

mod listing;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use listing::Surface;

/// The name and source directory of each published library.
const CRATES: &[(&str, &str)] = &[
    ("weft", "src"),
    ("weft_agent", "agent/src"),
    ("weft_demo", "agent/demo/src"),
    ("weft_broker", "broker/src"),
    ("weft_cache", "cache/src"),
    ("weft_proto", "proto/src"),
    ("weft_resp", "resp/src"),
    ("weft_store", "store/src"),
    ("weft_strong", "strong/src"),
];
const LIST: &str = "tests/surface/rust.txt";

/// Returns the documented names, one on each line.
fn render(surface: &Surface) -> String {
    let documented = surface.iter().filter(|(_, is_hidden)| !**is_hidden);
    documented.map(|(name, _)| format!("{name}\n")).collect()
}

/// Returns the lines of `list` that `other` lacks, each after `sign`.
fn only_in(list: &str, other: &str, sign: char) -> String {
    let other: BTreeSet<_> = other.lines().collect();
    list.lines().filter(|it| !other.contains(it)).map(|it| format!("{sign} {it}\n")).collect()
}

#[test]
fn reference_is_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let old = read(LIST).expect(LIST);
    let new = render(&listing::list(CRATES, &read));
    if env::var_os("UPDATE_REFERENCE").is_some_and(|value| value == "1") {
        return fs::write(root.join(LIST), new).expect(LIST);
    }
    assert!(
        new == old,
        "the public names differ from {LIST}:\n{}{}If intended, run `scripts/docs.sh reference`",
        only_in(&new, &old, '+'),
        only_in(&old, &new, '-'),
    );
}

/// Lists the crates `a` and `b`, with a `?` after each hidden name.
fn names(files: &[(&str, &str)]) -> String {
    let files: BTreeMap<_, _> = [("b/lib.rs", "")].iter().chain(files).copied().collect();
    let read = |path: &str| files.get(path).map(ToString::to_string);
    let surface = listing::list(&[("a", "a"), ("b", "b")], &read);
    let marked =
        surface.into_iter().map(|(name, is_hidden)| name + ["", "?"][usize::from(is_hidden)]);
    marked.collect::<Vec<_>>().join(" ")
}

#[test]
fn listing_has_each_kind_of_public_item() {
    let code = "
        pub const C: u8 = 0; pub static D: u8 = 0; pub type A = S; pub fn f() {} pub mod f {}
        pub enum E { Named { x: u8 }, Tuple(u8) } pub struct N(pub u8, u8);
        pub struct S { pub x: u8, y: u8 } impl S { pub const K: u8 = 0; pub fn x() {} fn y() {} }
        pub trait T { type Out; fn run(); } impl dyn T { pub fn cast() {} }
        pub use other::Foreign; mod private { #[macro_export] macro_rules! m { () => {} } }";
    assert_eq!(
        names(&[("a/lib.rs", code)]),
        "a::A a::C a::D a::E a::E::Named a::E::Named.x a::E::Tuple a::Foreign a::N a::N.0 a::S \
         a::S.x a::S::K a::S::x a::T a::T::Out a::T::cast a::T::run a::f a::f:: a::m!"
    );
}

#[test]
fn listing_omits_private_and_test_code() {
    let code = "
        pub struct S; pub(crate) struct P { pub x: u8 } use other::Foreign;
        impl S { pub(crate) fn near() {} #[cfg(test)] pub fn probe() {} }
        impl Clone for S { fn clone() {} } #[cfg(test)] pub mod tests;";
    assert_eq!(names(&[("a/lib.rs", code)]), "a::S");
}

#[test]
fn listing_ignores_the_layout_of_files() {
    let moved = [
        ("a/lib.rs", "mod x; mod y; pub use x::*;"),
        ("a/x/mod.rs", "mod s; pub use s::{self as _, S};"),
        ("a/x/s.rs", "pub struct S;"),
        ("a/y.rs", "use super::x::S as Renamed; impl Renamed { pub fn get() {} }"),
    ];
    assert_eq!(names(&moved), names(&[("a/lib.rs", "pub struct S; impl S { pub fn get() {} }")]));
}

#[test]
fn listing_separates_types_of_one_name() {
    let code = "pub mod x { pub struct S; } pub mod y { pub struct S; }
        impl x::S { pub fn get() {} } impl y::S { pub fn get() {} }";
    assert_eq!(
        names(&[("a/lib.rs", code)]),
        "a::x:: a::x::S a::x::S::get a::y:: a::y::S a::y::S::get"
    );
}

#[test]
fn listing_omits_types_without_a_public_path() {
    let code = "mod x { pub struct S; impl S { pub fn get() {} } } pub fn make() -> x::S {}";
    assert_eq!(names(&[("a/lib.rs", code)]), "a::make");
}

#[test]
fn listing_hides_through_types_blocks_and_modules() {
    let code = "
        #[doc(hidden)] pub struct H { pub x: u8 } #[doc(hidden)] pub mod m { pub fn f() {} }
        #[doc(alias = \"hidden\")] pub struct S; #[doc(hidden)] impl S { pub fn old() {} }
        #[doc(hidden, no_inline)] pub use S as Old; pub use H as Still;";
    assert_eq!(
        names(&[("a/lib.rs", code)]),
        "a::H? a::H.x? a::Old? a::S a::S::old? a::Still? a::m::? a::m::f?"
    );
}

#[test]
fn listing_puts_members_under_the_documented_path() {
    let b = "mod x { pub struct S { pub x: u8 } } #[doc(hidden)] pub use x::S;";
    let files = [("a/lib.rs", "pub mod m { pub use b::S; }"), ("b/lib.rs", b)];
    assert_eq!(names(&files), "a::m:: a::m::S a::m::S.x b::S?");
}

#[test]
fn listing_reads_the_known_macros() {
    let code = "
        macro_rules! metrics { () => { pub struct Metrics { pub $f: u8, #[doc(hidden)] pub old: u8 }
            impl Metrics { pub const fn all() {} pub(crate) fn fill() {} } } }
        metrics! { sent: u64, Counter \"a\" from out; drops: x::Y, Counter \"b\"; }
        macro_rules! codes { () => { pub const $name: u8 = 0; } } codes! { ALONE = \"alone\", }
        macro_rules! name_type { () => { pub struct $t; impl $t { pub fn new() {} } } }
        name_type!(#[doc = \"\"] Label, MAX);";
    assert_eq!(
        names(&[("a/lib.rs", code)]),
        "a::ALONE a::Label a::Label::new a::Metrics a::Metrics.drops a::Metrics.old? \
         a::Metrics.sent a::Metrics::all"
    );
}

#[test]
#[should_panic(expected = "`getters!` generates public items")]
fn listing_rejects_other_macros_with_public_items() {
    names(&[("a/lib.rs", "macro_rules! getters { ($name:ident) => { pub fn $name() {} } }")]);
}

#[test]
fn list_has_only_documented_names() {
    let surface = [("hidden".into(), true), ("kept".into(), false), ("new".into(), false)];
    let old = "hidden\nkept\n";
    let new = render(&surface.into());
    assert_eq!(only_in(&new, old, '+'), "+ new\n");
    assert_eq!(only_in(old, &new, '-'), "- hidden\n");
}
