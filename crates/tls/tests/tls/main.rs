//! Who is at the ends of a connection.

mod authority;
mod connect;
mod identity;
