//! The setting that allows `FLUSHDB` and `FLUSHALL`.

use std::str::FromStr;

use tinykv_keys::Database;
use tinykv_types::reply::Reply;

use crate::cluster::keyspace::Keyspace;

/// The databases that clients may flush, as one bit for each. Collecting several yields their union.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlushableDatabases(u32);

impl FlushableDatabases {
    const ALL: FlushableDatabases = FlushableDatabases((1 << Database::COUNT) - 1);

    /// Refuses a flush that would reach another database.
    pub(super) fn check(self, keyspace: Keyspace) -> Result<(), Reply> {
        match keyspace {
            _ if self == FlushableDatabases::ALL => Ok(()),
            Keyspace::Database(database) if self.0 & (1 << database.number()) != 0 => Ok(()),
            Keyspace::Database(database) => Err(Reply::error(format!(
                "removing all keys is not allowed; start the store with --resp-flush on, or with \
                 --resp-flush {database} for this database only"
            ))),
            Keyspace::All => Err(Reply::error(
                "removing all keys is not allowed; start the store with --resp-flush on",
            )),
        }
    }
}

impl FromStr for FlushableDatabases {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<FlushableDatabases, &'static str> {
        match (text, text.parse().ok().and_then(Database::new)) {
            ("on", _) => Ok(FlushableDatabases::ALL),
            ("off", _) => Ok(FlushableDatabases(0)),
            (_, Some(database)) => Ok(FlushableDatabases(1 << database.number())),
            (_, None) => Err("expected on, off, or databases from 0 to 15"),
        }
    }
}

impl FromIterator<FlushableDatabases> for FlushableDatabases {
    fn from_iter<I: IntoIterator<Item = FlushableDatabases>>(sets: I) -> FlushableDatabases {
        FlushableDatabases(sets.into_iter().fold(0, |all, set| all | set.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_databases_can_be_flushed() {
        let database = |number| Keyspace::Database(Database::new(number).expect("it exists"));
        let targets = [database(0), database(1), database(15), Keyspace::All];
        for (setting, expected) in [
            ("on", [true; 4]),
            ("off", [false; 4]),
            ("0", [true, false, false, false]),
            ("1,15", [false, true, true, false]),
        ] {
            let sets = setting.split(',').map(|it| it.parse().expect(it));
            let allowed = FlushableDatabases::from_iter(sets);
            assert_eq!(targets.map(|it| allowed.check(it).is_ok()), expected);
        }
        assert!("16".parse::<FlushableDatabases>().is_err());
    }
}
