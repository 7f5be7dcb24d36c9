//! Lists one page of a group (items stored together in sort key order, like a Cassandra partition). The owners each
//! list their first items in the range, and the client reads any items on which the lists disagree.

mod owners;
pub(crate) mod token;

use std::{
    future::IntoFuture,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use dynamo::{
    group::{Item, PAGE_ITEMS_MAX, Query, ranking::Standing, skip::Skipped},
    layout::Level,
    operation::Consistency,
};
use futures_util::{Stream, StreamExt, TryStreamExt, future::BoxFuture, stream};

use crate::{
    Bucket, Error, IntoBytes, Scanned, client_level, deadline,
    request::Defaults,
    scan::{
        check_bound,
        fallbacks::confirm_fallbacks,
        reading::{ListedKey, ListingReader},
    },
    types::Value,
};
use owners::Listed;

/// The default number of items in a page.
const LIMIT_DEFAULT: usize = 100;

/// A request for a page of a [`Group`](crate::Group). Await it to get the [`Page`].
///
/// At `quorum`, a page has every item of its range that a majority of the owners had acknowledged before the call. It is
/// not a snapshot: concurrent writes may or may not be included.
#[must_use = "a request does nothing unless it is awaited"]
#[derive(Clone)]
pub struct List {
    bucket: Bucket,
    defaults: Defaults,
    options: ListOptions,
    /// Whether to fetch values that the owners' listings do not include.
    gets_values: bool,
}

/// Which items of a group to list. See the methods of [`List`] with the same names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListOptions {
    /// Only sort keys with this prefix.
    pub prefix: Bytes,
    /// The lowest sort key; empty for no bound.
    pub start: Bytes,
    /// The lowest sort key that is excluded; empty for no bound.
    pub end: Bytes,
    /// The [`Page::next`] of the previous page; empty for the first page.
    pub after: String,
    /// The maximum number of items; `None` for 100.
    pub limit: Option<usize>,
    /// Lists the highest sort key first.
    pub reverse: bool,
    /// Also reads the values.
    pub values: bool,
}

/// Consecutive items of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// The items, with their sort keys in [`Scanned::key`]. Only the last page is short, and it may be empty.
    pub items: Vec<Scanned>,
    /// The token for [`List::after`], or `None` on the last page. It is URL-safe, and works in every language and over
    /// HTTP.
    pub next: Option<String>,
}

/// The result of one round of listings, without the items that turned out to be deleted.
pub(crate) struct Part {
    pub(crate) items: Vec<Scanned>,
    /// The last sort key that was listed; `None` at the end of the range.
    pub(crate) last: Option<Bytes>,
    pub(crate) standing: Standing,
    /// For a ranking: the members that every owner has listed.
    pub(crate) unanimous: Vec<Bytes>,
    pub(crate) skipped: Option<Skipped>,
}

impl List {
    pub(crate) fn new(bucket: &Bucket) -> Self {
        Self::with(bucket, bucket.defaults(), ListOptions::default())
    }

    pub(crate) fn with(bucket: &Bucket, defaults: Defaults, options: ListOptions) -> Self {
        Self { bucket: bucket.outside(), defaults, options, gets_values: true }
    }

    /// Lists only sort keys with this prefix.
    pub fn prefix(mut self, prefix: impl IntoBytes) -> Self {
        self.options.prefix = prefix.into_bytes();
        self
    }

    /// Lists only sort keys from this one up, in either direction.
    pub fn start(mut self, start: impl IntoBytes) -> Self {
        self.options.start = start.into_bytes();
        self
    }

    /// Lists only sort keys below this one, in either direction. An empty key is no bound.
    pub fn end(mut self, end: impl IntoBytes) -> Self {
        self.options.end = end.into_bytes();
        self
    }

    /// Continues after the page with this [`Page::next`]. Repeat that page's range and direction. An empty token starts
    /// at the beginning.
    pub fn after(mut self, token: &str) -> Self {
        token.clone_into(&mut self.options.after);
        self
    }

    /// Sets the maximum number of items. The default is 100, and no page has more than 1,000.
    pub fn limit(mut self, items: usize) -> Self {
        self.options.limit = Some(items);
        self
    }

    /// Lists the highest sort key first.
    pub fn reverse(mut self) -> Self {
        self.options.reverse = true;
        self
    }

    /// Also reads the values.
    pub fn values(mut self) -> Self {
        self.options.values = true;
        self
    }

    /// Includes only the values that arrive with the first list, whose size the owner limits. For the HTTP server, which
    /// streams the others.
    #[doc(hidden)]
    pub fn listed_values(mut self) -> Self {
        self.gets_values = false;
        self.values()
    }

    /// Sets the consistency level, which determines how many owners list their items and how each item is read. See
    /// [`Scan::level`](crate::Scan::level).
    pub fn level(mut self, level: Level) -> Self {
        self.defaults.consistency.set_level(level);
        self
    }

    /// Reads each item atomically; see [`Get::atomic`](crate::Get::atomic).
    pub fn atomic(mut self) -> Self {
        self.defaults.consistency.set_atomic();
        self
    }

    /// Sets the number of owners to query for the list and for each read. Overrides the consistency level's count.
    pub fn r(mut self, replicas: u8) -> Self {
        self.defaults.consistency.set_r(replicas);
        self
    }

    /// Applies the level, `r` and `w` of a consistency. For the `quorate` command and the bindings.
    #[doc(hidden)]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.defaults.consistency.override_with(consistency);
        self
    }

    /// Sets the timeout for the whole call, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.defaults.timeout = timeout;
        self
    }

    /// Returns the items of this page and all later ones. The limit is the size of a page, and each has its own timeout.
    pub fn stream(self) -> impl Stream<Item = Result<Scanned, Error>> + Send + Unpin {
        all_pages(self.options.after.clone(), move |after| self.clone().after(after).into_future())
    }

    /// The page, with the stored names of its items.
    pub(crate) async fn stored(mut self) -> Result<Page, Error> {
        let (mut query, deadline) = (self.query()?, deadline::after(self.defaults.timeout));
        let (limit, mut items) = (query.limit, Vec::new());
        loop {
            let Part { items: more, mut last, .. } = self.part(&mut query, deadline).await?;
            items.extend(more);
            if items.len() > limit {
                items.truncate(limit);
                last = items.last().map(|item| item.key.slice_ref(item.name().key));
            }
            if items.len() == limit || last.is_none() {
                return Ok(Page { items, next: last.map(|last| token::to_text(&query, last)) });
            }
            // The listed values of many rounds would add up.
            self.options.values &= self.gets_values;
        }
    }

    /// Queries the owners once, and advances the query past their listings.
    pub(crate) async fn part(&self, query: &mut Query, deadline: Instant) -> Result<Part, Error> {
        let only = Some(query.bucket.clone());
        let shared = &self.bucket.handle().shared;
        shared.ready(deadline).await?;
        let (asked, client) = (self.defaults.consistency, shared.config.level);
        let consistency = client_level::of_read(asked, client, &shared.layout(), self.bucket.name_bytes());
        let mut reading = ListingReader::new(self.bucket.clone(), only.clone(), self.options.values, consistency)?;
        let asked = Query { detail: reading.detail(), ..query.clone() };
        let merge = move |driver| async move {
            let listed = owners::merge(&driver, &mut reading, &asked, deadline).await?;
            Ok::<_, Error>((listed, reading))
        };
        let (Listed { mut merged, standing, needs_fallbacks }, mut reading) = shared.on_thread(0, merge).await??;
        if needs_fallbacks {
            confirm_fallbacks(&self.bucket, query.any_address(), consistency, deadline).await?;
        }
        let address_of = query.addresses();
        let listed = move |item: Item| ListedKey {
            address: address_of(&item),
            siblings: item.siblings,
            value_bytes: item.value_bytes,
            result: item.result,
        };
        let (keys, without_values): (Vec<ListedKey>, Vec<ListedKey>) =
            merged.items.drain(..).map(listed).partition(|key| self.gets_values || key.result.is_some());
        reading.bucket = self.bucket.clone().timeout(deadline.saturating_duration_since(Instant::now()));
        let mut items = reading.read(keys).await?;
        if !without_values.is_empty() {
            let reading = ListingReader::new(reading.bucket.clone(), only, false, consistency)?;
            items.extend(reading.read(without_values).await?);
            items.sort_by(|one, other| if query.reverse { other.key.cmp(&one.key) } else { one.key.cmp(&other.key) });
        }
        let last = merged.last.clone();
        last.iter().for_each(|last| query.resume_after(last));
        // An owner that has missed some deletes may have missed many.
        query.limit = (2 * query.limit).min(PAGE_ITEMS_MAX);
        Ok(Part { items, last, standing, unanimous: merged.unanimous, skipped: merged.skipped })
    }

    pub(crate) fn query(&self) -> Result<Query, Error> {
        let ListOptions { prefix, start, end, after, limit, reverse, .. } = self.options.clone();
        let group = self.bucket.group_name().cloned();
        let group = group.ok_or_else(|| Error::invalid("only a group can be listed; nothing was sent. Use `scan`"))?;
        let limit = page_limit(limit)?;
        for (field, bound) in [("prefix", &prefix), ("start", &start), ("end", &end)] {
            check_bound(field, bound)?;
        }
        let mut query =
            Query { bucket: self.bucket.name().to_owned(), group, start, end, reverse, limit, ..Query::default() };
        query.check().map_err(Error::of_names)?;
        query.restrict_to(&prefix);
        if let Some(last) = token::parse(&query, &after)? {
            query.resume_after(&last);
        }
        Ok(query)
    }
}

impl Scanned {
    /// The decoded counter, set or map; `None` if the key holds none, or values were not requested.
    pub fn content(&self) -> Option<Value> {
        self.found.as_ref()?.content()
    }
}

impl IntoFuture for List {
    type Output = Result<Page, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.stored().await.map(Page::with_sort_keys) })
    }
}

impl Page {
    /// Replaces the stored names of a group's items.
    pub(crate) fn with_sort_keys(mut self) -> Self {
        for item in &mut self.items {
            let name = item.name();
            let (bucket_bytes, group_bytes) = (name.bucket.len(), item.key.len() - name.key.len());
            item.bucket.truncate(bucket_bytes);
            item.key.advance(group_bytes);
        }
        self
    }
}

pub(crate) fn page_limit(limit: Option<usize>) -> Result<usize, Error> {
    match limit.unwrap_or(LIMIT_DEFAULT) {
        0 => Err(Error::invalid("limit: a page must have room for at least one item; nothing was sent")),
        limit => Ok(limit.min(PAGE_ITEMS_MAX)),
    }
}

/// The items of the pages from a token on. It ends after an error.
pub(crate) fn all_pages(
    after: String,
    page: impl Fn(&str) -> BoxFuture<'static, Result<Page, Error>> + Send,
) -> impl Stream<Item = Result<Scanned, Error>> + Send + Unpin {
    let pages = stream::try_unfold(Some(after), move |after: Option<String>| {
        let page = after.map(|after| page(&after));
        async move {
            let Some(page) = page else { return Ok::<_, Error>(None) };
            let Page { items, next } = page.await?;
            Ok(Some((stream::iter(items).map(Ok), next)))
        }
    });
    Box::pin(pages.try_flatten())
}
