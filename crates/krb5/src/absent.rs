//! Stub for builds without GSSAPI: every constructor fails.

use crate::{Answer, Binding, Error, Refusal, Result, Step};
use std::path::Path;

pub enum Initiator {}

impl Initiator {
    pub fn new(_: &str, _: Option<&Path>, _: &Binding) -> Result<Initiator> {
        Err(not_built())
    }

    pub fn step(&mut self, _: Option<&[u8]>) -> Result<Step> {
        match *self {}
    }
}

pub enum Acceptor {}

impl Acceptor {
    pub fn new(_: Option<&Path>, _: &Binding) -> Result<Acceptor> {
        Err(not_built())
    }

    pub fn http(_: Option<&Path>, _: Option<&Binding>) -> Result<Acceptor> {
        Err(not_built())
    }

    pub fn step(&mut self, _: &[u8]) -> Result<Answer> {
        match *self {}
    }
}

pub fn default_realm() -> Result<String> {
    Err(not_built())
}

pub fn auth_to_local(_: &str) -> Option<String> {
    None
}

fn not_built() -> Error {
    Error::new(Refusal::NotBuilt, String::new())
}

#[test]
fn without_gssapi_every_call_fails_with_not_built() {
    let binding = Binding::exporter(b"x");
    let errors = [
        crate::Initiator::new("host", None, &binding).err(),
        crate::Acceptor::new(None, &binding).err(),
        crate::Acceptor::http(None, None).err(),
        crate::default_realm().err(),
    ];
    for error in errors.map(|error| error.expect("there is no Kerberos")) {
        assert_eq!(error.to_string(), "this program was built without Kerberos");
        assert!(error.hint().is_some());
    }
}
