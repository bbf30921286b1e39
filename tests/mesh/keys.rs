//! `weft::key`: its text, its cost, and the methods that take it.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io;

use uuid::Uuid;
use weft::cache::{KeyParts, ToKey};
use weft::{EntryOptions, Load, Mesh, key};

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is forwarded to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(ptr, layout) }
    }
}

struct Newtype<T>(T);

impl<T: ToKey> KeyParts for Newtype<T> {
    fn key_parts(&self) -> impl ToKey {
        &self.0
    }
}

#[test]
fn key_has_the_text_of_the_released_python_package() {
    let recorded: serde_json::Value =
        serde_json::from_str(include_str!("../compat/03dc0ac/recorded.json")).unwrap();
    // The arguments of `test_released_key_texts_are_unchanged`.
    let before: [&dyn ToKey; 8] = [&42, &-1, &"ann", &"zoë", &"a:b", &"a\\b", &"\\N", &None::<u8>];
    let after: [&dyn ToKey; 4] = [&true, &false, &Uuid::from_u128(0xABC), &"2024-02-09"];
    for (at, value) in before.into_iter().chain(after).enumerate() {
        for value in [value, &Some(value), &Newtype(value)] {
            assert_eq!(key(value).to_string(), recorded["python_keys"]["{a}"][at]);
            assert_eq!(key((value, "x/y")).to_string(), recorded["python_keys"]["None"][at]);
        }
    }
    assert_eq!(key(-(1_i128 << 70)).to_string(), "-1180591620717411303424");
    assert_eq!(key((String::from("a"), &1_u8, "en")).to_string(), "a:1:en");
}

#[tokio::test]
async fn unit_key_has_the_text_of_the_released_python_package() {
    let recorded: serde_json::Value =
        serde_json::from_str(include_str!("../compat/714bcfd/recorded.json")).unwrap();
    // The eleventh argument of `test_released_key_texts_of_further_types_are_unchanged`.
    assert_eq!(key(((), "x/y")).to_string(), recorded["python_keys"]["None"][10]);
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let settings = mesh.cache::<u32>("settings").unwrap();
    assert!(settings.reserve(key(())).fill(7));
    // The key of a function without parameters.
    assert_eq!(settings.get(""), Some(7));
    settings.invalidate(key(())).await.unwrap();
    assert_eq!(settings.get(key(())), None);
}

#[test]
fn own_type_has_the_key_of_its_parts() {
    let page = Newtype((String::from("a:b"), Newtype(7), None::<&str>));
    assert_eq!(key(&page).to_string(), "a\\:b:7:\\N");
    assert_eq!(key(("acme", &&page, Some(&page.0.1))).to_string(), "acme:a\\:b:7:\\N:7");
    let before = ALLOCATIONS.get();
    assert_eq!(key(&page), key(&page.0));
    assert_eq!(ALLOCATIONS.get(), before);
}

#[tokio::test]
async fn tuple_that_ends_in_an_empty_string_is_the_prefix_of_exactly_its_keys() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let users = mesh.cache::<u32>("users").unwrap();
    let keys = ["https://a", "https://ab", "https://a:7"].map(|tenant| key((tenant, 7)));
    assert!(keys.iter().all(|key| users.reserve(key).fill(1)));
    users.invalidate_prefix(key("https://a")).await.unwrap();
    assert_eq!(keys.each_ref().map(|key| users.get(key)), [Some(1); 3]);
    users.invalidate_prefix(key(("https://a", ""))).await.unwrap();
    assert_eq!(keys.each_ref().map(|key| users.get(key)), [None, Some(1), Some(1)]);
}

#[test]
fn different_tuples_have_different_keys() {
    let letters = ["", ":", "\\", "N", "é"];
    let texts = BTreeSet::from_iter(letters.iter().flat_map(|a| letters.map(|b| [a, b].concat())));
    let keys = texts.iter().flat_map(|a| texts.iter().map(move |b| key((a, b)).to_string()));
    assert_eq!(BTreeSet::from_iter(keys).len(), texts.len().pow(2));
}

#[test]
fn long_key_keeps_nothing_of_the_previous_one() {
    for length in (120..135).chain([70_000, 300_000]).chain((120..135).rev()) {
        let text = "x".repeat(length);
        assert_eq!(key((length, &text, ":")).to_string(), format!("{length}:{text}:\\:"));
    }
}

#[tokio::test]
async fn hit_with_a_key_of_any_length_does_not_allocate() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let users = mesh.cache::<u32>("users").unwrap();
    for length in [0, 60, 129, 60_000] {
        let (tenant, id) = ("x".repeat(length), Uuid::max());
        let user = || key((&tenant, id, u64::MAX));
        assert!(users.reserve(user()).fill(7));
        // A thread's first read registers it.
        assert_eq!(users.get(user()), Some(7));
        let before = ALLOCATIONS.get();
        for _ in 0..100 {
            assert_eq!(users.get(user()), Some(7));
            assert_eq!(users.get_or_load(user(), async || io::Result::Ok(0)).await.unwrap(), 7);
        }
        assert_eq!(ALLOCATIONS.get() - before, 0, "{length} bytes");
    }
}

#[tokio::test]
async fn key_works_for_loads_writes_and_invalidations_in_a_spawned_task() {
    let task = tokio::spawn(async {
        let mesh = Mesh::standalone("shop").start().await.unwrap();
        let users = mesh.cache::<u32>("users").unwrap();
        users.write_through(key(1), async || io::Result::Ok(1)).await.unwrap();
        let (page, options) = (key(("page", 1)), EntryOptions::new().depends_on(key(1)));
        users.begin_write(&page).await.unwrap().commit(2, &options).await.unwrap();
        assert_eq!((users.get("1"), users.get("page:1")), (Some(1), Some(2)));
        users.invalidate(key(1)).cascade().await.unwrap();
        assert_eq!((users.get("1"), users.get(page)), (None, None));

        let loader = async |load: Load<usize>| io::Result::Ok(load.text().len());
        let lengths = mesh.cache_builder("lengths").loader(loader).build().unwrap();
        let found = lengths.fetch_many([7, 42].map(key)).await;
        assert_eq!(Vec::from_iter(found.into_iter().flatten()), [1, 2]);
    });
    task.await.unwrap();
}
