//! Queries of secondary indexes. The nodes each list their first entries in the range. The client reads the keys on which
//! they disagree, and keeps those whose value still matches.

mod cursor;
mod nodes;
mod reading;

use std::{
    future::IntoFuture,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use dynamo::{
    group::{self, Detail, PAGE_ITEMS_MAX},
    index::{
        Definition,
        page::{self, Pager},
        query::Query,
    },
    layout::Level,
    operation::Consistency,
};
use futures_util::{Stream, future::BoxFuture};
use serde_json::Value;

use self::cursor::Cursor;
use crate::{
    Bucket, Error, Page, Scanned, client_level, deadline,
    list::{all_pages, page_limit},
    request::Defaults,
    scan::reading::ListingReader,
};

/// A secondary index, which finds JSON values by their fields. Add one with
/// [`EnsureBucket::index`](crate::EnsureBucket::index).
///
/// ```no_run
/// # async fn example(db: quorate::Client) -> Result<(), quorate::Error> {
/// let orders = db.ensure_bucket("orders").index("mine", ["user", "at"]).await?;
/// let latest = orders.index("mine").query().equal("ann").reverse().limit(20).await?;
/// let old = orders.index("mine").query().equal("ann").end(1_700_000_000).count().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Index {
    bucket: Bucket,
    name: String,
}

/// A query of an [`Index`]. Await it to get a [`Page`] with values.
///
/// Every result is what a `quorum` get has returned during the call. The pages have every value that a majority of its
/// owners had acknowledged before the first, unless a write has changed its indexed fields since. They are no snapshot. A
/// key appears once for each matching element of an array.
#[must_use = "a request does nothing unless it is awaited"]
#[derive(Clone)]
pub struct IndexQuery {
    index: Index,
    defaults: Defaults,
    options: IndexOptions,
}

/// Which entries to find. Values are JSON text. See the methods of [`IndexQuery`] with the same names.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexOptions {
    pub equal: Vec<String>,
    pub start: Option<String>,
    pub end: Option<String>,
    pub after: String,
    pub limit: Option<usize>,
    pub reverse: bool,
}

/// The result of asking the nodes once.
struct Part {
    definition: Arc<Definition>,
    /// The entries that match. Those that were only counted have no key.
    matches: Vec<(Bytes, Option<Scanned>)>,
    /// The last entry that was merged; `None` at the end of the range.
    last: Option<Bytes>,
}

impl Bucket {
    /// Returns a handle to a secondary index of this bucket, with this handle's defaults. On a [`Group`](crate::Group), it
    /// is a group index, and finds only that group's items.
    pub fn index(&self, name: &str) -> Index {
        Index { bucket: self.clone(), name: name.to_owned() }
    }
}

impl Index {
    /// Finds values in the order of the index's fields and then their keys: the first 100, unless the query says otherwise.
    pub fn query(&self) -> IndexQuery {
        self.query_with(IndexOptions::default())
    }

    #[doc(hidden)]
    pub fn query_with(&self, options: IndexOptions) -> IndexQuery {
        IndexQuery { index: self.clone(), defaults: self.bucket.defaults(), options }
    }
}

impl IndexQuery {
    /// Fixes the next field of the index. The value must be a string, a number, a boolean or null.
    pub fn equal(mut self, value: impl Into<Value>) -> Self {
        self.options.equal.push(value.into().to_string());
        self
    }

    /// Finds only values whose next field is at least this, and has the same type.
    pub fn start(mut self, value: impl Into<Value>) -> Self {
        self.options.start = Some(value.into().to_string());
        self
    }

    /// Finds only values whose next field is below this, and has the same type.
    pub fn end(mut self, value: impl Into<Value>) -> Self {
        self.options.end = Some(value.into().to_string());
        self
    }

    /// Continues after the page with this [`Page::next`]. Repeat that page's values and direction. An empty token starts
    /// at the beginning.
    pub fn after(mut self, token: &str) -> Self {
        token.clone_into(&mut self.options.after);
        self
    }

    /// Sets the maximum number of results. The default is 100, and no page has more than 1,000.
    pub fn limit(mut self, results: usize) -> Self {
        self.options.limit = Some(results);
        self
    }

    /// Returns the highest values first.
    pub fn reverse(mut self) -> Self {
        self.options.reverse = true;
        self
    }

    /// Sets the consistency level. `available` means `quorum` here, because fallbacks have no index. At `one`, a query
    /// can miss acknowledged writes.
    pub fn level(mut self, level: Level) -> Self {
        self.defaults.consistency.set_level(level);
        self
    }

    /// Applies the level and `r` of a consistency. For the `quorate` command and the bindings.
    #[doc(hidden)]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.defaults.consistency.override_with(consistency);
        self
    }

    /// Sets the timeout for a page, including retries.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.defaults.timeout = timeout;
        self
    }

    /// Counts the results of all pages, in time proportional to their number. The timeout applies to each request.
    pub async fn count(self) -> Result<u64, Error> {
        let (mut query, cursor) = self.request(PAGE_ITEMS_MAX, Detail::Digest)?;
        let mut count = 0;
        loop {
            let part = self.part(&mut query, cursor.as_ref(), deadline::after(self.defaults.timeout)).await?;
            count += part.matches.len() as u64;
            if part.last.is_none() {
                return Ok(count);
            }
        }
    }

    /// Returns the results of this page and all later ones. The limit is the size of a page.
    pub fn stream(self) -> impl Stream<Item = Result<Scanned, Error>> + Send + Unpin {
        all_pages(self.options.after.clone(), move |after| self.clone().after(after).into_future())
    }

    async fn page(self) -> Result<Page, Error> {
        let (limit, deadline) = (page_limit(self.options.limit)?, deadline::after(self.defaults.timeout));
        let (mut query, cursor) = self.request(limit, Detail::Values)?;
        let mut pager = Pager::new(&query);
        loop {
            let Part { definition, matches, last } = self.part(&mut query, cursor.as_ref(), deadline).await?;
            if let Some(page::Page { results, next }) = pager.add(matches, last) {
                let items = results.into_iter().filter_map(|(_, item)| item).collect();
                let page = Page { items, next: next.map(|last| Cursor::text(&definition, &last)) };
                return Ok(if definition.is_grouped { page.with_sort_keys() } else { page });
            }
        }
    }

    fn request(&self, limit: usize, detail: Detail) -> Result<(Query, Option<Cursor>), Error> {
        let Index { bucket, name } = &self.index;
        let IndexOptions { equal, start, end, after, reverse, .. } = &self.options;
        let (group, reverse) = (bucket.group_name().cloned().unwrap_or_default(), *reverse);
        let range =
            group::Query { bucket: bucket.name().to_owned(), group, reverse, limit, detail, ..Default::default() };
        if bucket.group_name().is_some() {
            range.check().map_err(Error::of_names)?;
        }
        let mut query = Query { index: name.clone(), fields: 0, range };
        query.restrict(equal, None, None).map_err(Error::from_failure)?;
        // A bound may move between pages, as one that is relative to the time does.
        let cursor = Cursor::parse(after, &query.range)?;
        query.restrict(equal, start.as_deref(), end.as_deref()).map_err(Error::from_failure)?;
        cursor.iter().for_each(|cursor| query.range.resume_after(&cursor.entry));
        Ok((query, cursor))
    }

    /// Asks the nodes once, and advances the query past their lists.
    async fn part(&self, query: &mut Query, cursor: Option<&Cursor>, deadline: Instant) -> Result<Part, Error> {
        let (bucket, is_counting) = (self.index.bucket.outside(), query.range.detail == Detail::Digest);
        let shared = &self.index.bucket.handle().shared;
        shared.ready(deadline).await?;
        let (asked, client) = (self.defaults.consistency, shared.config.level);
        let mut consistency = client_level::of_read(asked, client, &shared.layout(), bucket.name_bytes());
        consistency.level = Some(page::level(consistency.level));
        let mut reader = ListingReader::new(bucket.clone(), Some(query.range.bucket.clone()), true, consistency)?;
        let mut asked = query.clone();
        if reader.detail() == Detail::Digest {
            asked.range.detail = Detail::Digest;
        }
        let ask = move |driver| async move {
            let candidates = nodes::merge(&driver, &mut reader, &asked, deadline).await?;
            Ok::<_, Error>((candidates, reader))
        };
        let (candidates, mut reader) = shared.on_thread(0, ask).await??;
        let (definition, last) = (Arc::clone(&candidates.definition), candidates.last.clone());
        cursor.map(|cursor| cursor.check(&definition)).transpose()?;
        reader.bucket = bucket.timeout(deadline.saturating_duration_since(Instant::now()));
        let matches = reading::matches(&reader, candidates, is_counting).await?;
        last.iter().for_each(|last| query.advance(last));
        Ok(Part { definition, matches, last })
    }
}

impl IntoFuture for IndexQuery {
    type Output = Result<Page, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.page())
    }
}
