//! Items of `weft_strong` at `03dc0ac`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: weft_strong::BackupFile) { fn is(_: impl From<weft_strong::Backup>) {} is(a); } };
use weft_strong::BackupFile as _;
const _: () = { fn f(a: &weft_strong::BackupFile) { let _: usize = <weft_strong::BackupFile>::size(a); } };
const _: () = { fn f(a: weft_strong::BackupFile) { let _: Vec<u8> = <weft_strong::BackupFile>::into_bytes(a); } };
const _: () = { fn f(a: &[u8]) { let _: Option<(u64, u64)> = <weft_strong::BackupFile>::position_of(a); } };
const _: () = { fn f(a: weft_strong::BackupFile) { fn is(_: impl Send + Sync + From<weft_strong::Backup> + Iterator<Item = Vec<u8>> + std::fmt::Debug) {} is(a); } };
const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::IgnoresRivals { .. } = a { } } };
const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::IgnoresWitnesses { .. } = a { } } };
const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::IgnoresForks { .. } = a { } } };
const _: () = { fn f(a: &weft_strong::Bug) { if let weft_strong::Bug::RestartRenewsValues { .. } = a { } } };
const _: () = { fn f(a: &weft_strong::Metrics) { let _: &Option<String> = &a.problem; } };
const _: () = { fn f<P: Copy + Ord>(a: &mut weft_strong::Node<P>, b: Option<Arc<String>>) { <weft_strong::Node<P>>::set_isolation(a, b); } };
const _: () = { fn f<P: Copy + Ord>(a: &mut weft_strong::Node<P>, b: bool) { <weft_strong::Node<P>>::set_awaits_seeds(a, b); } };
const _: () = { fn f<P: Copy + Ord>(a: &mut weft_strong::Node<P>, b: &[P]) { <weft_strong::Node<P>>::set_relayed(a, b); } };
const _: () = { fn f(a: &weft_strong::Status) { let _: &bool = &a.is_settled; } };
use weft_strong::limits::LOCK_RESERVE_BYTES as _;
const _: () = { fn f() { let _: usize = weft_strong::limits::LOCK_RESERVE_BYTES; } };
