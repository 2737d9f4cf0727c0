//! The subcommands, one module per group. Each defines its arguments and prints its results.

pub mod cache;
pub mod cat;
pub mod clients;
pub mod health;
pub mod history;
pub mod holders;
pub mod live;
pub mod locks;
pub mod login;
pub mod ls;
pub mod maintenance;
pub mod manual;
pub mod names;
pub mod permissions;
pub mod quota;
pub mod recovered;
pub mod space;
pub mod stat;
pub mod status;
pub mod stores;
pub mod sync;
pub mod top;
pub mod transfer;
pub mod watch;
pub mod who_has;
pub mod why;
