//! Formats values as keys, with the text of `python/src/key.rs`.

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use smallvec::SmallVec;
use weft_proto::limits::KEY_BYTES_MAX;

use self::sealed::Format;

/// Fits three UUIDs and a short label.
const INLINE_BYTES_MAX: usize = 128;
/// The capacity that a buffer can reach by doubling while it holds a valid key.
const SPARE_BYTES_MAX: usize = 2 * KEY_BYTES_MAX;

thread_local! {
    /// The buffer of the last long key that this thread dropped.
    static SPARE: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Converts an integer, string, UUID, option or tuple to a key, for any method that takes one.
/// [`KeyParts`] adds your own types.
///
/// A cached function of the Python package has the same key for the same arguments, and
/// `weft invalidate` takes the same text.
///
/// | Value | Text |
/// | --- | --- |
/// | Integer, `bool` | `42`, `-1`, `true` |
/// | String | As is, but `\N`, which is Python's `None`, becomes `\\N`, and so on |
/// | `Uuid`, with the feature `uuid` | Lowercase with hyphens |
/// | `None`, `Some(value)` | `\N`, and the text of `value`. `Some(None)` is thus the same key as `None`. |
/// | Tuple | Its parts joined by `:`, with a backslash before each `:` and `\` within a part |
/// | `()` | Empty, as for a function without arguments. Within a tuple, `\\tuple()`. |
///
/// A key of up to 128 bytes needs no allocation. A longer one reuses the buffer of the last long
/// key that its thread dropped, so repeated hits do not allocate either.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<&str>("users")?;
/// users.reserve(weft::key(("acme", 42))).fill("Ada");
/// assert_eq!(users.get(weft::key(("acme", 42))), Some("Ada"));
/// assert_eq!(users.get("acme:42"), Some("Ada"));
/// # Ok(()) }
/// ```
///
/// To invalidate all tuples with the same first parts, end the prefix with an empty string. A
/// string on its own is not escaped, so it may not be a prefix of those keys.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// use weft::key;
///
/// let (users, tenant) = (mesh.cache::<&str>("users")?, "https://a");
/// users.reserve(key((tenant, 7))).fill("Ada"); // https\://a:7
/// users.invalidate_prefix(key(tenant)).await?; // https://a
/// assert_eq!(users.get(key((tenant, 7))), Some("Ada"));
/// users.invalidate_prefix(key((tenant, ""))).await?; // https\://a:
/// assert_eq!(users.get(key((tenant, 7))), None);
/// # Ok(()) }
/// ```
#[inline]
#[must_use]
pub fn key(value: impl ToKey) -> KeyText {
    let mut text = KeyText(SmallVec::new());
    value.format(&mut text, false);
    text
}

/// The text of a cache key. Returned by [`key`].
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyText(SmallVec<u8, INLINE_BYTES_MAX>);

/// The types that [`key`] accepts: integers, `bool`, strings, UUIDs, `()`, types that implement
/// [`KeyParts`], options and tuples of two to eight of these, and references to them.
///
/// The trait is sealed, because every peer must derive the same text.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be part of a cache key",
    note = "pass an integer, a string or a tuple of them, or implement `weft::cache::KeyParts`",
    note = "a `Uuid` needs the feature `uuid` of weft-mesh"
)]
pub trait ToKey: Format {}

/// Lets [`key`] accept an application's type, by naming the values that identify it.
///
/// The type has the text of those values. Within a tuple, each of them is one part. Values that
/// differ must have different parts, so begin the parts of an enum with a name for the variant.
///
/// # Examples
///
/// ```
/// use weft::cache::{KeyParts, ToKey};
///
/// struct UserId(u64);
///
/// impl KeyParts for UserId {
///     fn key_parts(&self) -> impl ToKey {
///         self.0
///     }
/// }
///
/// struct Profile {
///     user: UserId,
///     language: Option<String>,
/// }
///
/// impl KeyParts for Profile {
///     fn key_parts(&self) -> impl ToKey {
///         (&self.user, &self.language)
///     }
/// }
///
/// assert_eq!(weft::key(UserId(42)).to_string(), "42");
/// let profile = Profile { user: UserId(42), language: Some("en".into()) };
/// assert_eq!(weft::key(("acme", &profile)).to_string(), "acme:42:en");
/// ```
pub trait KeyParts {
    /// Returns the value, or the tuple of values, that stands for this one in a key.
    fn key_parts(&self) -> impl ToKey;
}

mod sealed {
    pub trait Format {
        fn format(&self, out: &mut super::KeyText, is_in_tuple: bool);
    }
}

/// The parts of a reference. References cannot implement `Format` directly, because an
/// application may implement `KeyParts` for a reference to its type.
struct Referent<'a, T: ?Sized>(&'a T);

impl KeyText {
    #[inline]
    fn push(&mut self, text: &str) {
        if self.0.len() + text.len() > INLINE_BYTES_MAX && !self.0.spilled() {
            self.take_spare();
        }
        self.0.extend_from_slice_copy(text.as_bytes());
    }

    #[cold]
    fn take_spare(&mut self) {
        // The buffer is unavailable while the thread exits.
        if let Some(mut spare) = SPARE.try_with(Cell::take).ok().filter(|it| it.capacity() > 0) {
            spare.clear();
            spare.extend_from_slice(&self.0);
            self.0 = SmallVec::from_vec(spare);
        }
    }

    fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("invariant: only strings are appended")
    }
}

impl Drop for KeyText {
    #[inline]
    fn drop(&mut self) {
        if self.0.spilled() && self.0.capacity() <= SPARE_BYTES_MAX {
            let _ = SPARE.try_with(|spare| spare.set(std::mem::take(&mut self.0).into_vec()));
        }
    }
}

impl AsRef<[u8]> for KeyText {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for KeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl ToKey for str {}
impl Format for str {
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        let mut start = 0;
        if is_in_tuple {
            for (at, _) in self.match_indices([':', '\\']) {
                out.push(&self[start..at]);
                out.push("\\");
                start = at;
            }
        } else if self.starts_with('\\') && self.trim_start_matches('\\') == "N" {
            out.push("\\");
        }
        out.push(&self[start..]);
    }
}

impl ToKey for bool {}
impl Format for bool {
    fn format(&self, out: &mut KeyText, _: bool) {
        out.push(if *self { "true" } else { "false" });
    }
}

#[cfg(feature = "uuid")]
impl ToKey for uuid::Uuid {}
#[cfg(feature = "uuid")]
impl Format for uuid::Uuid {
    fn format(&self, out: &mut KeyText, _: bool) {
        out.push(self.hyphenated().encode_lower(&mut Self::encode_buffer()));
    }
}

impl ToKey for () {}
impl Format for () {
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        if is_in_tuple {
            out.push("\\\\tuple()");
        }
    }
}

impl<T: ToKey> ToKey for Option<T> {}
impl<T: ToKey> Format for Option<T> {
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        match self {
            Some(value) => value.format(out, is_in_tuple),
            None => out.push("\\N"),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<T: KeyParts + ?Sized> ToKey for T {}
impl<T: KeyParts + ?Sized> Format for T {
    #[inline]
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        self.key_parts().format(out, is_in_tuple);
    }
}

impl<T: ToKey + ?Sized> KeyParts for &T {
    #[inline]
    fn key_parts(&self) -> impl ToKey {
        Referent(*self)
    }
}

impl<T: ToKey + ?Sized> ToKey for Referent<'_, T> {}
impl<T: ToKey + ?Sized> Format for Referent<'_, T> {
    #[inline]
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        T::format(self.0, out, is_in_tuple);
    }
}

macro_rules! strings {
    ($($string:ty),*) => {$(
        impl ToKey for $string {}
        impl Format for $string {
            fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
                str::format(self, out, is_in_tuple);
            }
        }
    )*};
}
strings!(String, Box<str>, Rc<str>, Arc<str>, Cow<'_, str>);

macro_rules! integers {
    ($($integer:ty),*) => {$(
        impl ToKey for $integer {}
        impl Format for $integer {
            #[inline]
            fn format(&self, out: &mut KeyText, _: bool) {
                out.push(itoa::Buffer::new().format(*self));
            }
        }
    )*};
}
integers!(i8, i16, i32, i64, i128, isize, u8, u16, u32, u64, u128, usize);

macro_rules! tuple {
    ($($part:ident $index:tt),*) => {
        impl<A: ToKey, $($part: ToKey),*> ToKey for (A, $($part),*) {}
        impl<A: ToKey, $($part: ToKey),*> Format for (A, $($part),*) {
            fn format(&self, out: &mut KeyText, _: bool) {
                self.0.format(out, true);
                $(
                    out.push(":");
                    self.$index.format(out, true);
                )*
            }
        }
    };
}
tuple!(B 1);
tuple!(B 1, C 2);
tuple!(B 1, C 2, D 3);
tuple!(B 1, C 2, D 3, E 4);
tuple!(B 1, C 2, D 3, E 4, F 5);
tuple!(B 1, C 2, D 3, E 4, F 5, G 6);
tuple!(B 1, C 2, D 3, E 4, F 5, G 6, H 7);
