//! Integration tests of the server. They are modules of one binary, which is linked only once.

mod care;
mod cluster;
mod exact;
mod file_locks;
mod harness;
mod hostile;
mod http;
mod http_clients;
mod http_conditions;
mod http_limits;
mod import;
mod insight;
mod killed;
mod many;
mod mutated;
mod negotiation;
mod page;
mod paths;
mod protocol;
mod request_memory;
mod safety;
mod secured;
mod standing;
mod standing_many;
mod transactions;
mod watch;
