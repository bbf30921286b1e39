//! Formats integers, strings, UUIDs and tuples as keys, with the text of `python/src/key.rs`.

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

/// Converts an integer, string, UUID or tuple to a key, for any method that takes one.
///
/// A cached function of the Python package has the same key for the same arguments, and
/// `weft invalidate` takes the same text.
///
/// | Value | Text |
/// | --- | --- |
/// | Integer, `bool` | `42`, `-1`, `true` |
/// | String | As is, but `\N`, which is Python's `None`, becomes `\\N`, and so on |
/// | `Uuid`, with the feature `uuid` | Lowercase with hyphens |
/// | Tuple | Its parts joined by `:`, with a backslash before each `:` and `\` within a part |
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
#[inline]
#[must_use]
pub fn key(value: impl ToKey) -> KeyText {
    let mut text = KeyText(SmallVec::new());
    value.format(&mut text, false);
    text
}

/// The text of a cache key. Returned by [`key`].
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct KeyText(SmallVec<[u8; INLINE_BYTES_MAX]>);

/// The types that [`key`] accepts: integers, `bool`, strings, UUIDs, tuples of two to eight of
/// these, and references to them.
///
/// The trait is sealed, because every peer must derive the same text.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be part of a cache key",
    note = "pass an integer, a string or a tuple of them, such as the fields of this value",
    note = "a `Uuid` needs the feature `uuid` of weft-mesh"
)]
pub trait ToKey: Format {}

mod sealed {
    pub trait Format {
        fn format(&self, out: &mut super::KeyText, is_in_tuple: bool);
    }
}

impl KeyText {
    #[inline]
    fn push(&mut self, text: &str) {
        if self.0.len() + text.len() > INLINE_BYTES_MAX && !self.0.spilled() {
            self.take_spare();
        }
        self.0.extend_from_slice(text.as_bytes());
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

impl<T: ToKey + ?Sized> ToKey for &T {}
impl<T: ToKey + ?Sized> Format for &T {
    fn format(&self, out: &mut KeyText, is_in_tuple: bool) {
        T::format(self, out, is_in_tuple);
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
