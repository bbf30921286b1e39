//! String commands.

mod counter;
mod get_set;
mod lcs;
mod substring;

use super::spec::Spec;
use crate::acl::Categories;

const STRING: Categories = Categories::STRING;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("get", 2, STRING, get_set::get).read().fast().keys(1, 1, 1),
    Spec::new("set", -3, STRING, get_set::set).grows().keys(1, 1, 1),
    Spec::new("setnx", 3, STRING, get_set::msetnx).grows().fast().keys(1, 1, 1),
    Spec::new("setex", 4, STRING, get_set::setex).grows().keys(1, 1, 1),
    Spec::new("psetex", 4, STRING, get_set::psetex).grows().keys(1, 1, 1),
    Spec::new("getset", 3, STRING, get_set::getset).grows().fast().keys(1, 1, 1),
    Spec::new("getdel", 2, STRING, get_set::getdel).write().fast().keys(1, 1, 1),
    Spec::new("getex", -2, STRING, get_set::getex).write().fast().keys(1, 1, 1),
    Spec::new("mget", -2, STRING, get_set::mget).read().fast().keys(1, -1, 1),
    Spec::new("mset", -3, STRING, get_set::mset).grows().keys(1, -1, 2),
    Spec::new("msetnx", -3, STRING, get_set::msetnx).grows().keys(1, -1, 2),
    Spec::new("append", 3, STRING, substring::append).grows().fast().keys(1, 1, 1),
    Spec::new("strlen", 2, STRING, substring::strlen).read().fast().keys(1, 1, 1),
    Spec::new("getrange", 4, STRING, substring::getrange).read().keys(1, 1, 1),
    Spec::new("substr", 4, STRING, substring::getrange).read().keys(1, 1, 1),
    Spec::new("setrange", 4, STRING, substring::setrange).grows().keys(1, 1, 1),
    Spec::new("incr", 2, STRING, counter::incr).grows().fast().keys(1, 1, 1),
    Spec::new("decr", 2, STRING, counter::decr).grows().fast().keys(1, 1, 1),
    Spec::new("incrby", 3, STRING, counter::incrby).grows().fast().keys(1, 1, 1),
    Spec::new("decrby", 3, STRING, counter::decrby).grows().fast().keys(1, 1, 1),
    Spec::new("incrbyfloat", 3, STRING, counter::incrbyfloat).grows().fast().keys(1, 1, 1),
    Spec::new("lcs", -3, STRING, lcs::lcs).read().keys(1, 2, 1),
];
