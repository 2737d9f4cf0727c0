//! `dfs sync` against a real server.

mod blocked;
mod ignored;
mod kept;
mod local;
mod mistakes;
mod renames;
mod steps;
mod stops;
