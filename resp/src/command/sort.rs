//! `SORT` and `SORT_RO`. Text is compared byte by byte, as Redis does in the C locale.

use std::ops::Range;

use super::args::{check_value_len, integer, is};
use super::context::Context;
use super::error::Error;
use super::spec::{KeyPositions, Spec};
use crate::acl::{Categories, Permissions};
use crate::config::Events;
use crate::keyspace::{End, Hash, KEY_BYTES_MAX, Keyspace, Kind, List, Set, SortedSet};
use crate::protocol::parse_f64;

const SORTABLE: Categories = Categories::LIST.and(Categories::SET).and(Categories::SORTEDSET);

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("sort", -2, SORTABLE, sort).grows().dangerous().keys(1, 1, 1).keys_by(find_keys),
    Spec::new("sort_ro", -2, SORTABLE, sort_ro).read().dangerous().keys(1, 1, 1),
];

/// The largest list that `STORE` builds. Repeated `GET` options can multiply the stored data.
const STORED_BYTES_MAX: usize = 64 << 20;
/// The approximate memory that a list item takes besides its bytes.
const ITEM_OVERHEAD_BYTES: usize = 64;

#[derive(Default)]
struct Options<'a> {
    is_descending: bool,
    is_alphabetic: bool,
    /// Set by a `BY` pattern without `*`.
    keeps_order: bool,
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    offset: usize,
    count: Option<usize>,
    destination: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(mut args: &[&'a [u8]], allows_store: bool) -> Result<Self, Error> {
        let mut options = Self::default();
        while let Some((name, rest)) = args.split_first() {
            let consumed = match *rest {
                _ if is(name, "asc") || is(name, "desc") => {
                    options.is_descending = is(name, "desc");
                    0
                }
                _ if is(name, "alpha") => {
                    options.is_alphabetic = true;
                    0
                }
                [offset, count, ..] if is(name, "limit") => {
                    options.offset = usize::try_from(integer(offset)?).unwrap_or(0);
                    options.count = usize::try_from(integer(count)?).ok();
                    2
                }
                [key, ..] if allows_store && is(name, "store") => {
                    options.destination = Some(key);
                    1
                }
                [pattern, ..] if is(name, "by") => {
                    options.keeps_order |= !pattern.contains(&b'*');
                    options.by = Some(pattern);
                    1
                }
                [pattern, ..] if is(name, "get") => {
                    options.gets.push(pattern);
                    1
                }
                _ => return Err(Error::SYNTAX),
            };
            args = &rest[consumed..];
        }
        if options.gets.is_empty() {
            options.gets.push(b"#");
        }
        Ok(options)
    }

    fn limit(&self, len: usize) -> Range<usize> {
        let end = self.count.map_or(len, |count| self.offset.saturating_add(count));
        self.offset.min(len)..end.min(len)
    }
}

fn find_keys(args: &[&[u8]]) -> KeyPositions {
    // Invalid options make the command fail before it accesses any key.
    let destination = Options::parse(&args[2..], true).ok().and_then(|options| options.destination);
    let position = destination.and_then(|key| args.iter().rposition(|arg| *arg == key));
    [1].into_iter().chain(position).collect()
}

fn sort_ro(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    reply_sorted(cx, args[1], &Options::parse(&args[2..], false)?)
}

fn sort(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = Options::parse(&args[2..], true)?;
    let Some(destination) = options.destination else {
        return reply_sorted(cx, args[1], &options);
    };
    let source = Source { keys: cx.keys, permissions: cx.permissions, orders_sets: true };
    let (mut list, mut bytes) = (List::default(), 0);
    for element in source.sorted(args[1], &options)? {
        for pattern in &options.gets {
            let item = source.look_up(pattern, element, "GET")?.unwrap_or_default();
            check_value_len(cx.keys, item.len())?;
            bytes += item.len() + ITEM_OVERHEAD_BYTES;
            if bytes > STORED_BYTES_MAX {
                return Err(Error::limit(format!(
                    "ERR the sorted list exceeds {STORED_BYTES_MAX} bytes; store less with LIMIT"
                )));
            }
            list.push(End::Right, item);
        }
    }
    cx.reply.integer(list.len());
    if list.len() > 0 {
        cx.keys.store(destination, list);
        cx.keys.notify(Events::LIST, "sortstore", destination);
    } else if cx.keys.remove(destination) {
        cx.keys.notify(Events::GENERIC, "del", destination);
    }
    Ok(())
}

fn reply_sorted(cx: &mut Context<'_>, key: &[u8], options: &Options<'_>) -> Result<(), Error> {
    let source =
        Source { keys: cx.keys, permissions: cx.permissions, orders_sets: cx.effects.is_in_script };
    let elements = source.sorted(key, options)?;
    cx.reply.array(elements.len() * options.gets.len());
    for element in elements {
        for pattern in &options.gets {
            if cx.reply_is_full() {
                return Ok(());
            }
            cx.reply.bulk_or_null(source.look_up(pattern, element, "GET")?);
        }
    }
    Ok(())
}

/// The data that a user may read. The dispatcher cannot check keys that come from patterns.
struct Source<'a> {
    keys: &'a Keyspace,
    permissions: &'a Permissions,
    /// Whether the members of a set are ordered even without sorting, as Redis does for repeatability.
    orders_sets: bool,
}

impl<'a> Source<'a> {
    /// Returns the elements of `key` that `LIMIT` selects, in order.
    fn sorted(&self, key: &[u8], options: &Options<'_>) -> Result<Vec<&'a [u8]>, Error> {
        let kind = self.keys.kind(key);
        let mut elements: Vec<_> = match kind {
            Some(Kind::Set) => self.keys.get(key)?.map(Set::listed).unwrap_or_default(),
            Some(Kind::SortedSet) => {
                let entries = self.keys.get(key)?.into_iter().flat_map(SortedSet::iter);
                entries.map(|(member, _)| member).collect()
            }
            _ => self.keys.get(key)?.into_iter().flat_map(List::iter).collect(),
        };
        let is_unordered = options.keeps_order && kind == Some(Kind::Set);
        if is_unordered && self.orders_sets {
            elements.sort_unstable();
        }
        if !options.keeps_order {
            elements = self.sort_by_weight(elements, options)?;
        } else if options.is_descending && (!is_unordered || self.orders_sets) {
            elements.reverse();
        }
        Ok(elements[options.limit(elements.len())].to_vec())
    }

    fn sort_by_weight(
        &self,
        elements: Vec<&'a [u8]>,
        options: &Options<'_>,
    ) -> Result<Vec<&'a [u8]>, Error> {
        let mut weighted = Vec::with_capacity(elements.len());
        for element in elements {
            let text = self.look_up(options.by.unwrap_or(b"#"), element, "BY")?;
            // Equal scores are ordered by element; equal texts keep their order.
            let weight = if options.is_alphabetic {
                (0.0, text)
            } else {
                (parse_score(text.unwrap_or_default())?, Some(element))
            };
            weighted.push((weight, element));
        }
        weighted.sort_by(|(a, _), (b, _)| {
            let order = a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1));
            if options.is_descending { order.reverse() } else { order }
        });
        Ok(weighted.into_iter().map(|(_, element)| element).collect())
    }

    /// Resolves `#`, `key*` or `key*->field` for an element. `option` is named in the error.
    fn look_up(
        &self,
        pattern: &[u8],
        element: &'a [u8],
        option: &str,
    ) -> Result<Option<&'a [u8]>, Error> {
        if pattern == b"#" {
            return Ok(Some(element));
        }
        let Some(star) = pattern.iter().position(|&byte| byte == b'*') else { return Ok(None) };
        let rest = &pattern[star + 1..];
        let (suffix, field) = match rest.windows(2).position(|pair| pair == b"->") {
            Some(arrow) if arrow + 2 < rest.len() => (&rest[..arrow], Some(&rest[arrow + 2..])),
            _ => (rest, None),
        };
        if star + element.len() + suffix.len() > KEY_BYTES_MAX {
            return Ok(None);
        }
        let key = [&pattern[..star], element, suffix].concat();
        if !self.permissions.allows_key(&key) {
            return Err(Error::new(format!(
                "ERR {option} option of SORT denied due to insufficient ACL permissions."
            )));
        }
        Ok(match field {
            Some(field) => {
                self.keys.get::<Hash>(&key).ok().flatten().and_then(|hash| hash.get(field))
            }
            None => self.keys.string(&key).ok().flatten(),
        })
    }
}

fn parse_score(text: &[u8]) -> Result<f64, Error> {
    let score = if text.is_empty() { Some(0.0) } else { parse_f64(text.trim_ascii_start()) };
    // Adding zero turns -0 into 0, which `total_cmp` would otherwise tell apart.
    let score = score.map(|score| score + 0.0);
    score.ok_or(Error::fixed("ERR One or more scores can't be converted into double"))
}

#[cfg(test)]
mod tests {
    use crate::acl::Users;
    use crate::command::testing::Session;

    #[test]
    fn sorts_by_number_or_text() {
        Session::new().check(&[
            ("RPUSH l 9 10 2", ":3"),
            ("SORT l", "*3 $1 2 $1 9 $2 10"),
            ("SORT_RO l ALPHA DESC LIMIT 1 5", "*2 $1 2 $2 10"),
            ("SORT l BY nosort DESC", "*3 $1 2 $2 10 $1 9"),
            ("SORT_RO l STORE d", "-ERR syntax error"),
            ("ZADD z 1 b 2 a", ":2"),
            ("SORT z BY nosort", "*2 $1 b $1 a"),
            ("SORT z", "-ERR One or more scores can't be converted into double"),
        ]);
    }

    #[test]
    fn patterns_read_strings_and_hash_fields() {
        let mut session = Session::new();
        session.check(&[
            ("SADD s a b", ":2"),
            ("SET weight:a 1", "+OK"),
            ("HSET item:a name x", ":1"),
            ("SORT s BY weight:* GET # GET item:*->name", "*4 $1 b $-1 $1 a $1 x"),
        ]);
        session.events();
        session.check(&[
            ("SORT s ALPHA GET item:*->name STORE d", ":2"),
            ("LRANGE d 0 -1", "*2 $1 x $0"),
            ("SORT missing STORE d", ":0"),
        ]);
        assert_eq!(session.events(), ["sortstore d", "del d"]);
    }

    #[test]
    fn patterns_and_destination_obey_key_permissions() {
        let mut session = Session::new();
        session.check(&[("RPUSH app:l 1", ":1"), ("MSET app:1 a secret:1 b", "+OK")]);
        let users = Users::parse("user default on nopass ~app:* +@all").unwrap();
        session.permissions = users.anonymous().unwrap().clone();
        assert_eq!(session.run("SORT app:l GET app:*"), "*1 $1 a");
        assert!(session.run("SORT app:l GET secret:*").starts_with("-ERR GET option"));
        assert!(session.run("SORT app:l BY secret:*").starts_with("-ERR BY option"));
        assert!(session.run("SORT app:l STORE app:d STORE secret:d").starts_with("-NOPERM"));
    }

    #[test]
    fn stored_list_is_bounded() {
        let mut session = Session::new();
        session.check(&[("RPUSH l 1", ":1"), ("SETRANGE big:1 999999 x", ":1000000")]);
        let reply = session.run(&format!("SORT l STORE d{}", " GET big:*".repeat(70)));
        assert!(reply.starts_with("-ERR the sorted list exceeds"), "{reply}");
    }
}
