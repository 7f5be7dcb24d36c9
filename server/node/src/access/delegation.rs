//! Delegation tokens, with which a node acts for a user on other nodes. An HTTP client that authenticates with a
//! certificate is known only to the node that verified it, but its operations go to the owners of their keys. The token
//! is a MAC under the cluster's secret, and is never given to clients. Commands that have the secret prove it in the
//! same way.

use std::net::IpAddr;

use blake3::Hash;
use dynamo::{access::ANONYMOUS, ident::is_bucket_name};

use super::Access;
use crate::config::Secret;

/// Marks a delegation token. The secrets in users' tokens never contain this character.
const MARK: char = '~';

const FORWARDED: &str = " for ";

const PURPOSE: &str = "quorate 2026-12 token of a node for a user";

/// The token with which a node acts for a user.
pub fn delegated_token(secret: &Secret, user: &str) -> String {
    format!("{user}.{MARK}{}", proof(secret, user).to_hex())
}

/// The token that proves possession of the secret to a cluster without users. Once there are users, it has only the
/// rights of `anonymous`. `None` for the public default secret.
pub fn secret_token(secret: &Secret) -> Option<String> {
    (!secret.is_default()).then(|| delegated_token(secret, ANONYMOUS))
}

/// Returns the signed suffix that a node appends to its client name when it acts for an HTTP caller, so that the audit
/// log and the reports show the caller's address. A space and the caller's `User-Agent` may precede it.
pub fn forwarded_for(secret: &Secret, token: &str, caller: IpAddr) -> String {
    format!("{FORWARDED}{caller}{MARK}{}", address_proof(secret, token.as_bytes(), caller).to_hex())
}

/// Computes the MAC of a caller's address. Its input contains a space, which no user name does, so it can't be used as
/// a delegation token.
fn address_proof(secret: &Secret, token: &[u8], caller: IpAddr) -> Hash {
    proof(secret, &format!("{caller} {}", blake3::hash(token)))
}

fn proof(secret: &Secret, user: &str) -> Hash {
    blake3::keyed_hash(&blake3::derive_key(PURPOSE, secret.bytes()), user.as_bytes())
}

impl Access {
    /// The `User-Agent` and the address of a client's HTTP caller, if a node vouches for that address.
    pub(super) fn forwarded<'c>(&self, client: &'c str, token: &[u8]) -> Option<(&'c str, IpAddr)> {
        let (name, rest) = client.rsplit_once(FORWARDED)?;
        let (caller, shown) = rest.split_once(MARK)?;
        let (caller, shown) = (caller.parse().ok()?, Hash::from_hex(shown).ok()?);
        let secrets = self.membership.secrets.known();
        let is_proven = secrets.all().any(|secret| address_proof(secret, token, caller) == shown);
        is_proven.then(|| (name.split_once(' ').map_or("", |(_, agent)| agent), caller))
    }

    /// The user that another node vouches for, if this is such a token.
    pub(super) fn user_of_delegation(&self, token: &[u8]) -> Option<String> {
        let (user, shown) = std::str::from_utf8(token).ok()?.rsplit_once('.')?;
        let shown = Hash::from_hex(shown.strip_prefix(MARK)?).ok()?;
        let secrets = self.membership.secrets.known();
        // Compared in constant time. The default secret is public.
        let is_proven = secrets.all().any(|secret| !secret.is_default() && proof(secret, user) == shown);
        (is_proven && is_bucket_name(user.as_bytes())).then(|| user.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::{Secret, delegated_token};

    #[test]
    fn a_token_is_bound_to_user_and_secret() {
        let token = delegated_token(&Secret::new("one"), "ann");
        assert!(token.starts_with("ann.~"));
        assert_eq!(token, delegated_token(&Secret::new("one"), "ann"));
        assert_ne!(token, delegated_token(&Secret::new("two"), "ann"));
        assert_ne!(token[4..], delegated_token(&Secret::new("one"), "bob")[4..]);
    }
}
