//! Classifies the error responses of S3 services by their status and error code.
//!
//! Messages quote the names of users, buckets and objects, so they are never searched. Where a service has no specific
//! code, its message is recognized by its fixed beginning, which no name can precede.

use std::{error::Error, iter};

/// The storage library exposes a response only as the text of its innermost error: this, the status, and the body.
const RESPONSE_PREFIX: &str = "Server returned non-2xx status code: ";

const TRANSIENT_STATUSES: [u16; 6] = [408, 429, 500, 502, 503, 504];
const BAD_REQUEST: u16 = 400;
const INSUFFICIENT_STORAGE: u16 = 507;

const RETAINED_CODES: [&str; 4] =
    ["ObjectLocked", "ObjectLockedByBucketPolicy", "RetentionPolicyNotMet", "FileImmutable"];
const RETAINED_MESSAGES: [&str; 4] = [
    "access denied because object protected by object lock",
    "object is worm protected",
    "forbidden by object lock",
    "protected by object lock",
];

const FULL_CODES: [&str; 6] = [
    "QuotaExceeded",
    "StorageFull",
    "StorageQuotaExceeded",
    "XMinioStorageFull",
    "XMinioAdminBucketQuotaExceeded",
    "cap_exceeded",
];
const FULL_MESSAGES: [&str; 2] = ["cannot upload files, storage cap exceeded", "storage cap exceeded"];

#[derive(Debug)]
pub(crate) struct S3Error {
    status: u16,
    code: String,
    /// In lowercase.
    message: String,
}

impl S3Error {
    /// The response that caused an error, if there was one.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        Self::parse(&iter::successors(Some(error), |&cause| cause.source()).last()?.to_string())
    }

    fn parse(text: &str) -> Option<Self> {
        let (status, body) = text.strip_prefix(RESPONSE_PREFIX)?.split_once(':')?;
        // A gateway may send the code or the message alone, without XML.
        let element =
            |tag: &str| body.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).unwrap_or(body).trim();
        Some(Self {
            status: status.split(' ').next()?.parse().ok()?,
            code: element("<Code>").to_owned(),
            message: element("<Message>").to_ascii_lowercase(),
        })
    }

    pub(crate) fn is_transient(&self) -> bool {
        TRANSIENT_STATUSES.contains(&self.status) || self.code == "RequestTimeout"
    }

    /// Whether Object Lock or a retention policy forbids a delete.
    pub(crate) fn is_retained(&self) -> bool {
        self.is_one_of(&RETAINED_CODES, &RETAINED_MESSAGES)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.status == INSUFFICIENT_STORAGE || self.is_one_of(&FULL_CODES, &FULL_MESSAGES)
    }

    /// Whether an upload may have failed for lack of a checksum. Services report that with general codes.
    pub(crate) fn may_need_checksum(&self) -> bool {
        self.status == BAD_REQUEST && !self.is_transient() && !self.is_full()
    }

    fn is_one_of(&self, codes: &[&str], messages: &[&str]) -> bool {
        codes.contains(&self.code.as_str()) || messages.iter().any(|start| self.message.starts_with(start))
    }
}

#[cfg(test)]
mod tests {
    use super::{RESPONSE_PREFIX, S3Error};

    /// Whether the response means: transient, retained, full.
    fn classes(status: &str, code: &str, message: &str) -> [bool; 3] {
        let body = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code><Message>{message}</Message></Error>");
        let error = S3Error::parse(&format!("{RESPONSE_PREFIX}{status}: {body}")).unwrap();
        [error.is_transient(), error.is_retained(), error.is_full()]
    }

    #[test]
    fn names_in_a_message_do_not_change_its_class() {
        for name in ["long-retention", "bookworm", "QuotaExceeded", "RequestTimeout", "protected by object lock"] {
            let message = format!("User: arn:aws:iam::1:user/{name} is not authorized on \"arn:aws:s3:::{name}/x\"");
            assert_eq!(classes("403 Forbidden", "AccessDenied", &message), [false; 3], "{name}");
        }
    }

    #[test]
    fn a_status_a_code_or_a_fixed_message_decides() {
        let locked = "Access Denied because object protected by object lock.";
        assert_eq!(classes("503 Service Unavailable", "SlowDown", ""), [true, false, false]);
        assert_eq!(classes("400 Bad Request", "RequestTimeout", ""), [true, false, false]);
        assert_eq!(classes("403 Forbidden", "AccessDenied", locked), [false, true, false]);
        assert_eq!(classes("403 Forbidden", "RetentionPolicyNotMet", ""), [false, true, false]);
        assert_eq!(classes("403 Forbidden", "QuotaExceeded", ""), [false, false, true]);
    }
}
