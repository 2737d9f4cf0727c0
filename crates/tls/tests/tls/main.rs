//! Tests of TLS connections and stored identities.

mod authority;
mod connect;
mod identity;
mod recognition;
