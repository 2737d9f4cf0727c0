//! Tests of the callback manager: scripts to read (`testdata/callback`), and random schedules against model clients.

mod budget;
mod delegation;
mod eviction;
mod intents;
mod model;
mod schedule;
mod script;
