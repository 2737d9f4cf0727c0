//! The record of one member, and its stored form.

use bytes::Bytes;
use dfs_core::hex;
use dfs_proto::v1::Rights;
use dfs_tls::Pin;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// The number of certificates kept per member; after a renewal, earlier ones stay valid.
const CERTIFICATES: usize = 4;
/// The same limit for externally authenticated members, who have one per host and ticket.
const OF_OTHERS: usize = 64;

/// The number of former credentials kept per name.
const RETIRED: usize = 16;

/// A member record. Times are Unix seconds. Records of earlier releases lack the fields with a
/// default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// The member's name.
    #[serde(skip)]
    pub name: String,
    /// The member's permissions.
    #[serde(flatten, with = "stored_rights")]
    pub rights: Rights,
    /// The SHA-256 fingerprint and expiry of each certificate.
    pub(super) certificates: Vec<(String, u64)>,
    /// The hosts that have presented this user's ticket, with its expiry.
    #[serde(default)]
    pub(super) machines: BTreeMap<String, u64>,
    /// The invitation; `None` for an externally authenticated member.
    pub(super) invitation: Option<InvitationRecord>,
    /// Access was revoked, even if a KDC or an external CA still authenticates the member.
    pub(super) revoked: bool,
    /// SHA-256 of its HTTP token. Its invitation then has no secret and holds the expiry.
    pub(super) token: Option<String>,
    /// Its token gives no access to history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) present_only: bool,
    /// The user that `auth_to_local` last mapped this principal to; empty before the first ticket.
    /// Earlier releases did not record it.
    pub(super) mapped_user: Option<String>,
    /// Its invitation is for a name server.
    #[serde(default, rename = "name_server")]
    pub(super) is_name_server: bool,
    /// How often the name was given to a new member.
    #[serde(default)]
    pub(super) enrollment: u64,
    /// Counts the changes; 0 in a record that an earlier release has written.
    #[serde(default)]
    pub(super) revision: u64,
    /// The SHA-256 of the invitations and tokens of the first former members of this name. They
    /// identify old records of an earlier release, which have no position.
    #[serde(default)]
    pub(super) retired: Vec<String>,
    /// The former record, if a restore or a missing file has revoked the access.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) suspended: Option<Box<Member>>,
}

/// The position of a record among those of its name: enrollment, revocation, revision. A
/// revocation thus wins over every change that was made without knowing of it.
pub(super) type Position = (u64, bool, u64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct InvitationRecord {
    /// SHA-256 of the secret.
    pub(super) secret: String,
    pub(super) until: u64,
    /// SHA-256 of the key that redeemed it.
    pub(super) key: Option<String>,
}

impl Member {
    /// The record of an HTTP token with this SHA-256.
    pub(crate) fn of_token(token: &[u8; 32], name: &str, rights: Rights, until: u64) -> Member {
        // An earlier release takes it for an invitation that nobody can redeem.
        let invitation = Some(InvitationRecord { secret: String::new(), until, key: None });
        let token = Some(text(token));
        Member { name: name.into(), rights, invitation, token, ..Member::default() }
    }

    /// Whether the member is authenticated externally, by a KDC or another CA.
    pub fn is_external(&self) -> bool {
        self.invitation.is_none()
    }

    /// Whether it is a name server that was invited.
    pub(crate) fn is_name_server(&self) -> bool {
        self.is_name_server
    }

    pub(super) fn position(&self) -> Position {
        (self.enrollment, self.revoked, self.revision)
    }

    /// The SHA-256 of its token or of the secret of its invitation.
    pub(super) fn credential(&self) -> Option<&String> {
        let secret = self.invitation.as_ref().map(|invited| &invited.secret);
        self.token.as_ref().or(secret).filter(|text| !text.is_empty())
    }

    /// The credentials that are retired once this member is revoked or replaced.
    pub(super) fn retired_after(&self) -> Vec<String> {
        self.retired.iter().chain(self.credential()).take(RETIRED).cloned().collect()
    }

    /// This member as the next one of its name after `former`.
    pub(super) fn succeeding(self, former: Option<&Member>) -> Member {
        let Some(former) = former else { return self };
        Member { enrollment: former.enrollment + 1, retired: former.retired_after(), ..self }
    }

    /// The same revision without credentials, as a revocation leaves it.
    pub(super) fn tombstone(self) -> Member {
        let retired = self.retired_after();
        let Member { name, rights, enrollment, revision, invitation, .. } = self;
        let used_up = InvitationRecord { secret: String::new(), until: 0, key: None };
        let invitation = invitation.map(|_| used_up);
        Member {
            name,
            rights,
            enrollment,
            revision,
            invitation,
            revoked: true,
            retired,
            ..Member::default()
        }
    }

    /// The next revision, as a revocation that an administrator can undo.
    pub(super) fn suspension(&self) -> Member {
        let suspended = Some(Box::new(self.clone()));
        Member { revision: self.revision + 1, suspended, ..self.clone().tombstone() }
    }

    /// Whether it is an HTTP token.
    pub fn is_token(&self) -> bool {
        self.token.is_some()
    }

    /// Whether this is the SHA-256 of its HTTP token.
    pub fn has_token(&self, digest: &[u8; 32]) -> bool {
        self.token == Some(text(digest))
    }

    /// The local user of a Kerberos principal.
    pub fn mapped_user(&self) -> &str {
        self.mapped_user.as_deref().or(self.name.split('@').next()).unwrap_or_default()
    }

    /// Whether the invitation is still unused.
    pub fn is_invited(&self) -> bool {
        self.certificates.is_empty() && self.machines.is_empty() && !self.is_token()
    }

    /// The latest expiry of its certificates and tickets, or else of its invitation.
    pub fn until(&self) -> u64 {
        let last = self
            .certificates
            .iter()
            .map(|(_, until)| until)
            .chain(self.machines.values())
            .max()
            .copied();
        last.or(self.invitation.as_ref().map(|invited| invited.until)).unwrap_or_default()
    }

    /// The expiry of a certificate; `None` if it is expired or not this member's.
    pub fn until_when(&self, pin: &Pin, now: u64) -> Option<u64> {
        let pin = pin.to_string();
        let mut own = self.certificates.iter().filter(|(own, until)| *own == pin && *until > now);
        own.next().map(|(_, until)| *until)
    }

    /// The SHA-256 fingerprints of the member's valid certificates.
    pub fn certified(&self, now: u64) -> impl Iterator<Item = Vec<u8>> {
        let counting = self.certificates.iter().filter(move |(_, until)| *until > now);
        counting.filter_map(|(pin, _)| hex::decode(pin.as_bytes()))
    }

    /// Whether a certificate of this CA is an unrecorded renewal: it is for the key that redeemed
    /// the invitation, and the member still has access. `key` is the SHA-256 of its key.
    pub(crate) fn is_renewed_by(&self, pin: &Pin, key: &[u8; 32], now: u64) -> bool {
        let pin = pin.to_string();
        self.invitation.as_ref().is_some_and(|invited| invited.key == Some(text(key)))
            && !self.revoked
            && self.certified(now).next().is_some()
            && self.certificates.iter().all(|(own, _)| *own != pin)
    }

    /// Adds a certificate, and drops expired ones and the oldest beyond the limit.
    pub fn add_certificate(&mut self, pin: &Pin, until: u64, now: u64) {
        self.certificates.retain(|(_, until)| *until > now);
        self.certificates.push((pin.to_string(), until));
        let most = if self.is_external() { OF_OTHERS } else { CERTIFICATES };
        let old = self.certificates.len().saturating_sub(most);
        self.certificates.drain(..old);
    }

    /// The hosts that may act on behalf of this user.
    pub fn machines(&self, now: u64) -> impl Iterator<Item = &String> {
        self.machines.iter().filter(move |(_, until)| **until > now).map(|(name, _)| name)
    }

    /// Lets a host act on behalf of this user at least until `until`. Returns whether that is a
    /// change.
    pub fn add_machine(&mut self, name: &str, until: u64, now: u64) -> bool {
        self.machines.retain(|_, until| *until > now);
        // The computed expiry of one ticket can vary by a second.
        let is_new = self.machines.get(name).is_none_or(|known| until > known + 1);
        if is_new {
            self.machines.insert(name.into(), until);
        }
        is_new
    }

    pub(super) fn encode(&self) -> Bytes {
        // `Value` sorts the keys, so the bytes are those of earlier releases.
        format!("{}\n", json!(self)).into()
    }

    /// `None` if the record is corrupt.
    pub(super) fn decode(name: &str, record: &[u8]) -> Option<Member> {
        serde_json::from_slice(record).ok().map(|member: Member| member.named(name))
    }

    fn named(self, name: &str) -> Member {
        let suspended = self.suspended.map(|former| Box::new(former.named(name)));
        Member { name: name.into(), suspended, ..self }
    }
}

/// Stores permissions as the HTTP API shows them.
mod stored_rights {
    use dfs_proto::json;
    use dfs_proto::v1::Rights;
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
    use serde_json::Value;

    pub(super) fn serialize<S: Serializer>(rights: &Rights, to: S) -> Result<S::Ok, S::Error> {
        json::rights(rights).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Rights, D::Error> {
        json::rights_from(&Value::deserialize(from)?).map_err(de::Error::custom)
    }
}

/// The stored form of a SHA-256.
pub(super) fn text(bytes: &[u8; 32]) -> String {
    Pin(*bytes).to_string()
}

#[test]
fn records_keep_their_stored_form() {
    let rights = r#""path":"/a","read_only":true,"retired":["r"],"revision":3,"revoked":false"#;
    let stored = format!(
        "{{{},{},{rights},{}}}\n",
        r#""admin":false,"certificates":[["c",9]],"enrollment":2"#,
        r#""invitation":{"key":null,"secret":"s","until":8},"machines":{"m":7},"mapped_user":null,"name_server":true"#,
        r#""root":false,"store":false,"token":null,"user":"ann""#,
    );
    let member = Member::decode("ann", stored.as_bytes()).unwrap();
    assert_eq!(member.encode(), stored);
    let suspended = member.suspension();
    assert_eq!(Member::decode("ann", &suspended.encode()), Some(suspended));

    let oldest = r#"{"admin":false,"certificates":[],"invitation":null,"path":"","read_only":false,
        "revoked":true,"root":false,"user":""}"#;
    let revoked = Member { name: "ann".into(), revoked: true, ..Member::default() };
    assert_eq!(Member::decode("ann", oldest.as_bytes()), Some(revoked));
    assert_eq!(Member::decode("ann", oldest.replace("revoked", "revoker").as_bytes()), None);
}
