//! The entries of a cache saved by each release are restored.

use super::*;

const SAVED: [&[u8]; 2] = [
    include_bytes!("../../../tests/compat/b31bfee/users.cache"),
    include_bytes!("../../../tests/compat/fc357ba/users.cache"),
];

#[test]
fn released_saved_cache_keeps_its_entries() {
    for saved in SAVED {
        let hasher = ClusterName::new("shop").unwrap().key_hasher();
        let fixture = Fixture { hasher, ..Fixture::standalone() };
        fixture.registry.resumption().resume(Default::default());
        let users = fixture.cache::<String>("users");
        assert_eq!(users.restore_from_bytes(saved, &Raw, Duration::ZERO).unwrap().restored, 2);
        let names = || ["1", "2"].map(|key| users.get(key));
        assert_eq!(names(), [Some("Ada".to_owned()), Some("Grace".to_owned())]);
        users.invalidate_tag("staff").local().unwrap();
        assert_eq!(names(), [Some("Ada".to_owned()), None]);
    }
}
