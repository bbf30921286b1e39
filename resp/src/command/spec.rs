//! The description of a command: its name, arity, flags and keys.

use smallvec::SmallVec;

use super::context::Context;
use super::error::Error;
use crate::acl::Categories;
use crate::protocol::parse_i64;

/// Runs a data command. The first argument is its name. After an error, whatever the handler has
/// written to the reply is discarded.
pub(crate) type Handler = fn(&mut Context<'_>, &[&[u8]]) -> Result<(), Error>;

/// The positions of the arguments that are keys.
pub(crate) type KeyPositions = SmallVec<usize, 4>;
/// The name, arity and syntax of each subcommand other than `HELP`.
pub(crate) type Subcommands = &'static [(&'static str, i32, &'static str)];
type KeyFinder = fn(&[&[u8]]) -> KeyPositions;

/// A command. The engine describes its own commands with another type of handler.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec<H = Handler> {
    /// In lower case.
    pub(crate) name: &'static str,
    /// The number of arguments with the name, or the negated minimum.
    pub(crate) arity: i32,
    pub(crate) handler: H,
    /// The first key, the last key (negative from the end) and the step. All are zero without keys.
    pub(crate) key_range: (usize, isize, usize),
    key_finder: Option<KeyFinder>,
    pub(super) subcommands: Subcommands,
    categories: Categories,
    grows: bool,
    allows_scripts: bool,
}

impl Spec {
    pub(crate) const fn new(
        name: &'static str,
        arity: i32,
        categories: Categories,
        handler: Handler,
    ) -> Self {
        Self::with_handler(name, arity, categories, handler)
    }
}

impl<H: Copy> Spec<H> {
    pub(crate) const fn with_handler(
        name: &'static str,
        arity: i32,
        categories: Categories,
        handler: H,
    ) -> Self {
        let (key_range, key_finder, grows, allows_scripts) = ((0, 0, 0), None, false, true);
        let subcommands = &[];
        Self {
            name,
            arity,
            handler,
            key_range,
            key_finder,
            subcommands,
            categories,
            grows,
            allows_scripts,
        }
    }

    /// Marks a command that only reads data.
    pub(crate) const fn read(self) -> Self {
        self.category(Categories::READ)
    }

    /// Marks a command that may change data, and so runs on the leader.
    pub(crate) const fn write(self) -> Self {
        self.category(Categories::WRITE)
    }

    /// Marks a write that is refused when memory is full.
    pub(crate) const fn grows(self) -> Self {
        Self { grows: true, ..self.write() }
    }

    pub(crate) const fn fast(self) -> Self {
        self.category(Categories::FAST)
    }

    pub(crate) const fn blocking(self) -> Self {
        self.category(Categories::BLOCKING)
    }

    pub(crate) const fn dangerous(self) -> Self {
        self.category(Categories::DANGEROUS)
    }

    pub(crate) const fn no_script(self) -> Self {
        Self { allows_scripts: false, ..self }
    }

    pub(crate) const fn keys(self, first: usize, last: isize, step: usize) -> Self {
        Self { key_range: (first, last, step), ..self }
    }

    /// Sets a function that finds the keys, for a command in which their positions vary.
    pub(crate) const fn keys_by(self, finder: KeyFinder) -> Self {
        Self { key_finder: Some(finder), ..self }
    }

    /// Lets the dispatcher check the subcommand and answer `HELP`.
    pub(super) const fn subcommands(self, subcommands: Subcommands) -> Self {
        Self { subcommands, ..self }
    }

    const fn category(self, category: Categories) -> Self {
        Self { categories: self.categories.and(category), ..self }
    }

    /// Returns the description without the handler.
    pub(crate) const fn describe(&self) -> Spec<()> {
        let Self { name, arity, key_range, key_finder, categories, grows, allows_scripts, .. } =
            *self;
        Spec {
            name,
            arity,
            handler: (),
            key_range,
            key_finder,
            subcommands: self.subcommands,
            categories,
            grows,
            allows_scripts,
        }
    }

    pub(crate) fn categories(&self) -> Categories {
        if self.is(Categories::FAST) {
            self.categories
        } else {
            self.categories.and(Categories::SLOW)
        }
    }

    pub(crate) fn is(&self, category: Categories) -> bool {
        self.categories.contains(category)
    }

    pub(crate) fn is_write(&self) -> bool {
        self.is(Categories::WRITE)
    }

    /// Returns whether it changes a type of collection that can be packed.
    pub(crate) fn edits_elements(&self) -> bool {
        let types = [Categories::HASH, Categories::SET, Categories::LIST, Categories::SORTEDSET];
        self.is_write() && types.into_iter().any(|category| self.is(category))
    }

    /// Returns whether it [edits elements](Self::edits_elements), and uses only its first
    /// argument's key.
    pub(crate) fn edits_one_collection(&self) -> bool {
        self.edits_elements() && self.key_range == (1, 1, 1) && !self.has_movable_keys()
    }

    pub(crate) const fn is_growing(&self) -> bool {
        self.grows
    }

    pub(crate) const fn allows_scripts(&self) -> bool {
        self.allows_scripts
    }

    pub(crate) const fn has_movable_keys(&self) -> bool {
        self.key_finder.is_some()
    }

    pub(crate) const fn accepts_arity(&self, len: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { len >= arity } else { len == arity }
    }

    /// Returns the keys among `args`, which must have an acceptable arity.
    pub(crate) fn keys_in<'a>(&self, args: &[&'a [u8]]) -> impl Iterator<Item = &'a [u8]> {
        let (first, last, step) = self.key_range;
        let end = usize::try_from(last)
            .map_or_else(|_| (args.len() + 1).saturating_add_signed(last), |last| last + 1);
        let fixed = if self.key_finder.is_none() && step > 0 { first..end } else { 0..0 };
        let found = self.key_finder.map(|finder| finder(args)).unwrap_or_default();
        fixed.step_by(step.max(1)).chain(found).filter_map(|index| args.get(index).copied())
    }
}

/// Returns the positions of the keys that follow their count, which is at `index`.
pub(crate) fn numkeys_at(args: &[&[u8]], index: usize) -> KeyPositions {
    let count = args.get(index).and_then(|count| parse_i64(count));
    let count = count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    (index + 1..args.len()).take(count).collect()
}
