//! Entity tags, conditional requests (RFC 9110, section 13) and content negotiation (section 12.5.1).
//!
//! An entity tag is the key's context (its version token). Expiry changes the values but not the context, so while some
//! values can expire, the tag ends with their count: `"CONTEXT.1"`.

use std::fmt::Write;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use bytes::Bytes;
use dynamo::token;

use super::problem::Problem;
use admin::{client::Context, fields::context_text};

/// Maximum number of entity tags in a conditional write. Each costs one attempt.
const TAGS_MAX: usize = 16;

/// The state that a conditional write requires, in a strong (linearizable) bucket.
pub(super) enum Precondition {
    NoValue,
    /// One of these states. The list may be empty: then nothing matches.
    Any(Vec<Tag>),
}

pub(super) struct Tag {
    pub(super) context: Context,
    /// True if the value may have expired since the tag was issued.
    pub(super) can_expire: bool,
}

/// Returns the `ETag` and `Quorate-Context` headers of a key. `expiring` is the number of its values that can expire.
pub(super) fn tags(context: &Context, expiring: usize) -> (HeaderValue, HeaderValue) {
    let mut tag = String::with_capacity(context.as_bytes().len() * 4 / 3 + 8);
    let _ = write!(tag, "\"{context}");
    let end = tag.len();
    if expiring > 0 {
        let _ = write!(tag, ".{expiring}");
    }
    tag.push('"');
    let tag = Bytes::from(tag);
    let text = tag.slice(1..end);
    let value = |text| HeaderValue::from_maybe_shared(text).unwrap_or(HeaderValue::from_static(""));
    (value(tag), value(text))
}

/// Evaluates a read's conditional headers against the key's tag. Returns true if the caller's copy is current (304).
pub(super) fn is_not_modified(headers: &HeaderMap, tag: &HeaderValue) -> Result<bool, Problem> {
    if headers.contains_key(header::IF_MATCH)
        && !elements(headers, header::IF_MATCH).any(|one| one == "*" || one.as_bytes() == tag.as_bytes())
    {
        return Err(not_matched());
    }
    let opaque = &tag.as_bytes()[1..tag.len() - 1];
    let matches = |one: &str| one == "*" || one.trim_start_matches("W/").trim_matches('"').as_bytes() == opaque;
    Ok(elements(headers, header::IF_NONE_MATCH).any(matches))
}

/// Parses the precondition of a write. Only strong buckets can enforce one.
pub(super) fn precondition(
    headers: &HeaderMap,
    is_strong: impl FnOnce() -> bool,
) -> Result<Option<Precondition>, Problem> {
    let names = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
    let mut present = names.into_iter().filter(|name| headers.contains_key(name));
    let Some(name) = present.next() else { return Ok(None) };
    if !is_strong() {
        return Err(Problem::new(
            "unsupported",
            format!(
                "{name}: this bucket accepts all concurrent writes as siblings, so it cannot enforce conditions; \
                 nothing was done. Use a strong bucket, or send the ETag as Quorate-Context to replace exactly the \
                 versions you read"
            ),
        ));
    }
    // Next to `If-Match`, `If-Unmodified-Since` is ignored.
    if present.any(|other| name != header::IF_MATCH || other != header::IF_UNMODIFIED_SINCE) {
        return Err(Problem::invalid("a write can have only one condition; nothing was done"));
    }
    let listed: Vec<&str> = elements(headers, name.clone()).collect();
    let is_tag = |one: &&str| one.trim_start_matches("W/").starts_with('"') && one.ends_with('"');
    if name == header::IF_NONE_MATCH && listed == ["*"] {
        return Ok(Some(Precondition::NoValue));
    }
    if name == header::IF_MATCH && listed.len() <= TAGS_MAX && listed.iter().all(is_tag) {
        return Ok(Some(Precondition::Any(listed.into_iter().filter_map(strong_tag).collect())));
    }
    let message =
        format!("{name}: a write may have If-None-Match: * or If-Match with up to {TAGS_MAX} ETags; nothing was done");
    Err(Problem::new("unsupported", message))
}

pub(super) fn not_matched() -> Problem {
    Problem::new("conflict", "If-Match: the key's ETag does not match; nothing was done. Read the key again")
        .with_status(StatusCode::PRECONDITION_FAILED)
}

/// Whether `Accept` prefers JSON to the bytes of a value: by weight, and then by how specific the media range is.
pub(super) fn prefers_json(headers: &HeaderMap) -> bool {
    let preference = |media_type: &str| {
        let matching = elements(headers, header::ACCEPT).filter_map(|element| {
            let mut parts = element.split(';').map(str::trim);
            let range = parts.next()?;
            let specificity =
                ["*/*", "application/*", media_type].iter().position(|it| range.eq_ignore_ascii_case(it))?;
            let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
            Some((weight.and_then(|weight| weight.parse::<f32>().ok()).unwrap_or(1.0), specificity))
        });
        matching.max_by_key(|(_, specificity)| *specificity).filter(|(weight, _)| *weight > 0.0)
    };
    preference("application/json")
        .is_some_and(|json| preference("application/octet-stream").is_none_or(|raw| json > raw))
}

/// A tag that can match under the strong comparison: it is not weak, and has the form of a context.
fn strong_tag(text: &str) -> Option<Tag> {
    let context: Context = context_text(text).parse().ok().filter(|_| !text.starts_with("W/"))?;
    let is_context = context != Context::ABSENT && token::covered(context.as_bytes()).is_ok();
    is_context.then(|| Tag { context, can_expire: text.contains('.') })
}

/// The elements of a list, over all lines of its header.
fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().map(|line| line.to_str().unwrap_or("?"));
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|element| !element.is_empty())
}

#[cfg(test)]
mod tests {
    use super::{
        Context, HeaderMap, HeaderName, HeaderValue, TAGS_MAX, context_text, header, is_not_modified, precondition,
        prefers_json, tags,
    };

    fn with(name: &HeaderName, lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (name.clone(), HeaderValue::from_str(line).unwrap())).collect()
    }

    #[test]
    fn a_tag_has_the_context_and_the_number_of_values_that_can_expire() {
        let context = Context::from_bytes(&b"abc"[..]).unwrap();
        assert_eq!(tags(&context, 0).0, "\"YWJj\"");
        let (tag, text) = tags(&context, 2);
        assert_eq!((tag.to_str().unwrap(), text.to_str().unwrap()), ("\"YWJj.2\"", "YWJj"));
        assert_eq!(["YWJj", "\"YWJj.2\"", "W/\"YWJj\"", ".2"].map(context_text), ["YWJj", "YWJj", "YWJj", ".2"]);
    }

    #[test]
    fn if_match_compares_strongly_and_if_none_match_weakly() {
        let tag = HeaderValue::from_static("\"YWJj\"");
        let check = |name: HeaderName, lines: &[&str]| is_not_modified(&with(&name, lines), &tag).ok();
        assert_eq!(check(header::IF_NONE_MATCH, &["\"x\"", "\"y\", W/\"YWJj\""]), Some(true));
        assert_eq!(check(header::IF_NONE_MATCH, &["\"YWJj.1\""]), Some(false));
        assert_eq!(check(header::IF_MATCH, &["\"x\", \"YWJj\""]), Some(false));
        assert_eq!(check(header::IF_MATCH, &["*"]), Some(false));
        assert_eq!(check(header::IF_MATCH, &["W/\"YWJj\""]), None);
    }

    #[test]
    fn a_write_has_a_bounded_list_of_tags() {
        let is_accepted = |count| precondition(&with(&header::IF_MATCH, &vec!["\"x\""; count]), || true).is_ok();
        assert!(is_accepted(TAGS_MAX) && !is_accepted(TAGS_MAX + 1));
    }

    #[test]
    fn json_is_chosen_by_weight_and_then_by_specificity() {
        let is_json = |accept: &str| prefers_json(&with(&header::ACCEPT, &[accept]));
        for accept in ["application/json", "application/json, text/plain, */*", "Application/JSON; charset=utf-8"] {
            assert!(is_json(accept), "{accept}");
        }
        for accept in ["*/*", "text/html", "application/json;q=0", "application/json;q=0.5, */*", "application/*"] {
            assert!(!is_json(accept), "{accept}");
        }
    }
}
