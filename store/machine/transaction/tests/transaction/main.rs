//! Records, decisions and whole histories of transactions.

mod histories;
mod records;
mod scripts;
