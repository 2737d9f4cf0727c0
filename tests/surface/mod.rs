//! The Rust library as earlier releases had it.
//!
//! `library` is a program for release 6834e99, which must still compile. `api/check.py` compares
//! all declarations of the library with those of the last release.

#![allow(deprecated)]

#[allow(unused_imports, dead_code)]
mod library;
mod restored;
