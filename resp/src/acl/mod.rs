//! Access control: users, their passwords, and the commands, keys and channels that each may use.

mod categories;
mod permissions;
#[cfg(test)]
mod tests;
mod users;

pub(crate) use categories::Categories;
pub(crate) use permissions::Permissions;
pub(crate) use users::DEFAULT_USER;
pub use users::{Users, UsersError};
