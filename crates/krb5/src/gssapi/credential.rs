//! Acquires credentials from a ticket cache or keytab named by the caller. The safe `libgssapi` API
//! only supports the process-wide default from the environment.

#![allow(unsafe_code)]

use libgssapi::credential::Cred;
use libgssapi::error::{Error, MajorFlags};
use libgssapi::oid::{GSS_NT_HOSTBASED_SERVICE, Oid};
use libgssapi_sys as sys;
use std::ffi::{CStr, CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::ptr::{null, null_mut};

/// The purpose and location of a credential.
pub enum Usage<'a> {
    /// A ticket from a ticket cache.
    Initiate(Option<&'a Path>),
    /// The keys of a service, `dfs` or `HTTP`, from a keytab. Naming the service makes Kerberos
    /// reject tickets for other services in the same keytab.
    Accept(&'static str, Option<&'a Path>),
}

/// Acquires a credential for `mechanisms`. An expired ticket may be detected only on use.
pub fn acquire(usage: Usage<'_>, mechanisms: &[Oid<'static>]) -> Result<Cred, Error> {
    let (usage, key, place, service) = match usage {
        Usage::Initiate(ccache) => (sys::GSS_C_INITIATE, c"ccache", ccache, None),
        Usage::Accept(service, keytab) => {
            (sys::GSS_C_ACCEPT, c"keytab", keytab, Some(ServiceName::new(service)?))
        }
    };
    let place = place.map(residual).transpose()?;
    let place: Option<(&CStr, &CStr)> = place.as_deref().map(|place| (key, place));
    let mut element = place.map(|(key, value)| sys::gss_key_value_element_desc {
        key: key.as_ptr(),
        value: value.as_ptr(),
    });
    let store =
        element.as_mut().map(|element| sys::gss_key_value_set_desc { count: 1, elements: element });
    let mut mechanisms: Vec<_> = mechanisms.iter().map(descriptor).collect();
    let mut mechanisms =
        sys::gss_OID_set_desc { count: mechanisms.len(), elements: mechanisms.as_mut_ptr() };
    let mut minor = 0;
    let mut credential = null_mut();
    // SAFETY: every pointer is null where that is allowed or leads to a value that lives until the
    // call returns; the library copies what it keeps.
    let major = unsafe {
        sys::gss_acquire_cred_from(
            &mut minor,
            service.as_ref().map_or(null_mut(), |service| service.0),
            sys::_GSS_C_INDEFINITE,
            &mut mechanisms,
            usage as sys::gss_cred_usage_t,
            store.as_ref().map_or(null(), |store| store),
            &mut credential,
            null_mut(),
            null_mut(),
        )
    };
    check(major, minor)?;
    // SAFETY: the library has just returned this credential, and we are its only owner.
    Ok(unsafe { Cred::from_c(credential) })
}

/// A service name without a host, because a server may have keys for several host names.
struct ServiceName(sys::gss_name_t);

impl ServiceName {
    fn new(service: &str) -> Result<ServiceName, Error> {
        let mut kind = descriptor(&GSS_NT_HOSTBASED_SERVICE);
        let mut text = sys::gss_buffer_desc {
            length: service.len(),
            value: service.as_ptr().cast_mut().cast(),
        };
        let mut minor = 0;
        let mut name = ServiceName(null_mut());
        // SAFETY: text and kind live until the call returns, are only read, and are copied.
        let major = unsafe { sys::gss_import_name(&mut minor, &mut text, &mut kind, &mut name.0) };
        check(major, minor).map(|()| name)
    }
}

impl Drop for ServiceName {
    fn drop(&mut self) {
        // SAFETY: the name is null or ours alone.
        unsafe { sys::gss_release_name(&mut 0, &mut self.0) };
    }
}

fn descriptor(oid: &Oid<'static>) -> sys::gss_OID_desc {
    sys::gss_OID_desc { length: oid.len() as u32, elements: oid.as_ptr().cast_mut().cast() }
}

/// The Kerberos name of a cache or keytab. Absolute paths get the prefix `FILE:`, because Kerberos
/// would parse the part before a colon as the cache type.
fn residual(place: &Path) -> Result<CString, Error> {
    let prefix = if place.is_absolute() { "FILE:" } else { "" };
    let mut name = OsString::from(prefix);
    name.push(place);
    CString::new(name.into_vec()).map_err(|_| Error { major: MajorFlags::GSS_S_BAD_NAME, minor: 0 })
}

fn check(major: u32, minor: u32) -> Result<(), Error> {
    let major = MajorFlags::from_bits_retain(major);
    if major.is_empty() { Ok(()) } else { Err(Error { major, minor }) }
}
