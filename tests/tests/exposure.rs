//! Checks who can reach a cluster with default settings: no other host, and no web page.

mod browser;
mod listening;
