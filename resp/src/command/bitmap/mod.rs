//! Commands that treat a string as an array of bits. Bit 0 is the high bit of the first byte.

mod bits;
mod field;
mod search;
mod update;

use super::spec::Spec;
use crate::acl::Categories;

const BITMAP: Categories = Categories::BITMAP;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("getbit", 3, BITMAP, search::getbit).read().fast().keys(1, 1, 1),
    Spec::new("bitcount", -2, BITMAP, search::bitcount).read().keys(1, 1, 1),
    Spec::new("bitpos", -3, BITMAP, search::bitpos).read().keys(1, 1, 1),
    Spec::new("setbit", 4, BITMAP, update::setbit).grows().keys(1, 1, 1),
    Spec::new("bitop", -4, BITMAP, update::bitop).grows().keys(2, -1, 1),
    Spec::new("bitfield", -2, BITMAP, field::bitfield).grows().keys(1, 1, 1),
    Spec::new("bitfield_ro", -2, BITMAP, field::bitfield_ro).read().fast().keys(1, 1, 1),
];
