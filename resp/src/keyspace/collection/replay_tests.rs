//! Checks hashes, sets and lists against simple models, and that their edits rebuild them.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;

use super::{Elements, End, Hash, List, Set};

/// Applies the edits of `source` to `replica`, and asserts that both are then equal.
fn replicate(source: &mut dyn Elements, replica: &mut dyn Elements) {
    source.log_mut().drain(|name, value| replica.apply(name, value));
    assert_eq!(elements(source), elements(replica));
    assert_eq!(source.log().stored_bytes(), replica.log().stored_bytes());
}

fn elements(collection: &dyn Elements) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    collection.for_each_element(&mut |name, value| all.push((name.to_vec(), value.to_vec())));
    all
}

fn items(list: &List) -> Vec<u8> {
    list.iter().map(|item| item[0]).collect()
}

/// Applies one operation to a list and to its model.
fn mutate(list: &mut List, model: &mut Vec<u8>, (operation, index, item): (u8, usize, u8)) {
    let index = index % (model.len() + 1);
    match operation {
        0..4 => {
            list.insert(index, &[item]);
            model.insert(index, item);
        }
        // Enough insertions at one point to exhaust the gap there.
        4 => (0..20).for_each(|item| mutate(list, model, (0, index, item))),
        5 => mutate(list, model, (0, 0, item)),
        6 => mutate(list, model, (0, model.len(), item)),
        7 => assert_eq!(list.pop(End::Right).map(|item| item[0]), model.pop()),
        8 => {
            let replaced = model.get_mut(index).map(|old| *old = item);
            assert_eq!(list.replace(index, &[item]), replaced.is_some());
        }
        9 => {
            let removed = model.iter().rposition(|old| *old == item).map(|i| model.remove(i));
            assert_eq!(list.remove_equal(&[item], End::Right, 1), removed.iter().len());
        }
        _ => {
            let kept = index / 4..index;
            assert!(list.range(kept.clone()).eq(model[kept.clone()].chunks(1)));
            list.trim(kept.clone());
            *model = model[kept].to_vec();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn hash_edits_rebuild_the_hash(
        writes in vec((0..12_u8, proptest::option::of(vec(any::<u8>(), 0..4))), 0..60),
    ) {
        let (mut hash, mut replica, mut model) = (Hash::default(), Hash::default(), BTreeMap::new());
        for (field, value) in writes {
            let field = vec![field];
            match value {
                Some(value) => {
                    assert_eq!(hash.insert(&field, &value), model.insert(field, value).is_none());
                }
                None => assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
            }
            replicate(&mut hash, &mut replica);
        }
        assert_eq!(BTreeMap::from_iter(elements(&replica)), model);
    }

    #[test]
    fn set_edits_rebuild_the_set(writes in vec((0..12_u8, any::<bool>()), 0..60)) {
        let (mut set, mut replica, mut model) = (Set::default(), Set::default(), BTreeSet::new());
        for (member, is_added) in writes {
            if is_added {
                assert_eq!(set.insert(&[member]), model.insert(member));
            } else {
                assert_eq!(set.remove(&[member]), model.remove(&member));
            }
            replicate(&mut set, &mut replica);
        }
        assert_eq!(replica.iter().map(|member| member[0]).collect::<BTreeSet<_>>(), model);
    }

    #[test]
    fn list_edits_rebuild_the_list(
        // The extreme positions force the list to be renumbered.
        positions in proptest::sample::subsequence(vec![0, 1, 1 << 40, u64::MAX - 1, u64::MAX], 0..=5),
        operations in vec((0..11_u8, any::<usize>(), 0..6_u8), 0..40),
    ) {
        let (mut list, mut replica) = (List::default(), List::default());
        for (position, item) in positions.into_iter().zip(0..) {
            list.apply(&position.to_be_bytes(), Some(&[item]));
        }
        let mut model = items(&list);
        for operation in operations {
            mutate(&mut list, &mut model, operation);
            replicate(&mut list, &mut replica);
            assert_eq!(items(&replica), model);
        }
    }
}

#[test]
fn list_insertions_at_one_point_move_few_items() {
    const INSERTIONS: usize = 2_000;
    let mut list = List::default();
    (0..5_000).for_each(|_| list.push(End::Right, b"old"));
    list.log_mut().drain(|_, _| {});
    (0..INSERTIONS).for_each(|_| list.insert(10, b"new"));
    let mut writes = 0;
    list.log_mut().drain(|_, value| writes += usize::from(value.is_some()));
    assert!(writes < 20 * INSERTIONS, "{writes} writes");
}

#[test]
fn list_ignores_a_malformed_position() {
    let mut list = List::default();
    list.apply(b"short", Some(b"item"));
    assert_eq!(list.len(), 0);
}
