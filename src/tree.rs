//! Collects B-trees without compiling a sort.
//!
//! `collect` sorts the items of a B-tree first, and each call gets its own copy of that algorithm,
//! which lengthens the first build of every program.

pub(crate) trait CollectTree: Iterator + Sized {
    /// Like `collect`, but inserts one item at a time. Prefer `collect` for thousands of items on a
    /// hot path.
    fn collect_tree<T: Default + Extend<Self::Item>>(self) -> T {
        let mut tree = T::default();
        tree.extend(self);
        tree
    }
}

impl<I: Iterator> CollectTree for I {}
