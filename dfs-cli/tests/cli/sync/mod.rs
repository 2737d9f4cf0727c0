//! `dfs sync` against a real server.

mod local;
mod renames;
mod steps;
mod stops;
