//! The public Rust surface of earlier releases.
//!
//! `paths` and `library` are a compile-time snapshot of release 6834e99. They fail to compile if a
//! path that another crate could import in that release no longer resolves. To move or rename such
//! an item, keep its old path as a deprecated, hidden re-export. Do not update these lists to follow
//! a rename. `api/check.py` compares all declarations with those of release aa3fa6a.

#![allow(deprecated)]

#[allow(unused_imports, dead_code)]
mod library;
#[allow(unused_imports, dead_code)]
mod paths;
mod restored;
