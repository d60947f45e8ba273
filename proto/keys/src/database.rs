//! Redis's numbered databases.
//!
//! Database 0 is the raw keys without a keyspace. Databases 1 to 15 are the raw keys that begin with
//! `\xff\xffredis-db/01/` to `\xff\xffredis-db/15/`, which database 0 does not show. Locks, grants, backups and
//! exports therefore need no knowledge of databases.

use std::fmt;

/// One of Redis's databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Database(u8);

impl Database {
    /// The number of databases.
    pub const COUNT: u8 = 16;

    /// The prefix of the raw keys of all databases but 0. It is not valid UTF-8, so no text key has it.
    pub const RESERVED: &'static [u8] = b"\xff\xffredis-db/";

    /// The prefix of the raw keys that hold the libraries of Lua functions, which belong to no database.
    /// Its tag keeps them in one region.
    pub const FUNCTIONS: &'static [u8] = b"\xff\xffredis-db/{functions}";

    /// Returns the database with this number, or `None` if there is none.
    pub fn new(number: i64) -> Option<Database> {
        let number = u8::try_from(number).ok()?;
        (number < Database::COUNT).then_some(Database(number))
    }

    /// Returns the database's number.
    pub fn number(self) -> u8 {
        self.0
    }

    /// Returns the raw key that stores `key` of this database, or `None` for a key of database 0 that
    /// begins with [`Database::RESERVED`].
    pub fn raw_key(self, key: &[u8]) -> Option<Vec<u8>> {
        let digits = [b'0' + self.0 / 10, b'0' + self.0 % 10, b'/'];
        match self.0 {
            0 => (!key.starts_with(Database::RESERVED)).then(|| key.to_vec()),
            _ => Some([Database::RESERVED, &digits, key].concat()),
        }
    }

    /// The inverse of [`Database::raw_key`]. Returns `None` for a reserved key of no database.
    pub fn of(raw_key: &[u8]) -> Option<(Database, &[u8])> {
        match raw_key.strip_prefix(Database::RESERVED) {
            None => Some((Database(0), raw_key)),
            Some([tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'/', key @ ..]) => {
                let number = (tens - b'0') * 10 + (ones - b'0');
                Some((Database::new(number.into()).filter(|_| number > 0)?, key))
            }
            Some(_) => None,
        }
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
