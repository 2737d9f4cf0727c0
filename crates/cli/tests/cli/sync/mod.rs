//! `dfs sync` against a real server.

mod blocked;
mod ignored;
mod kept;
mod local;
mod mistakes;
mod one_way;
mod renames;
mod steps;
mod stops;
mod transfers;
