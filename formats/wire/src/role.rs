//! Authorization roles.

use std::fmt;

/// A connection's role, determined by the token in its hello. Each role includes the rights of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Role {
    /// Runs its own transactions and cleans stores.
    Client,
    /// Also lists and ends any client's transactions, truncates the invalid set and resets the sequencer.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Role; 2] = [Role::Client, Role::Admin];

    /// Its number in errors.
    pub fn number(self) -> u64 {
        match self {
            Role::Client => 1,
            Role::Admin => 2,
        }
    }

    /// The role with this number.
    pub fn from_number(number: u64) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.number() == number)
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Role::Client => "client",
            Role::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
