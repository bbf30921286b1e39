//! The entries of a cache saved by release `b31bfee` are restored.

use super::*;

const SAVED: &[u8] = include_bytes!("../../../tests/compat/b31bfee/users.cache");

#[test]
fn released_saved_cache_keeps_its_entries() {
    let hasher = ClusterName::new("shop").unwrap().key_hasher();
    let fixture = Fixture { hasher, ..Fixture::standalone() };
    fixture.registry.resumption().resume(Default::default());
    let users = fixture.cache::<String>("users");
    assert_eq!(users.restore_from_bytes(SAVED, &Raw, Duration::ZERO).unwrap().restored, 2);
    let names = || ["1", "2"].map(|key| users.get(key));
    assert_eq!(names(), [Some("Ada".to_owned()), Some("Grace".to_owned())]);
    users.invalidate_tag("staff").local().unwrap();
    assert_eq!(names(), [Some("Ada".to_owned()), None]);
}
