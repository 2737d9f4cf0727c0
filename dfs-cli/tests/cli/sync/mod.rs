//! `dfs sync` against a real server.

mod blocked;
mod local;
mod renames;
mod steps;
mod stops;
