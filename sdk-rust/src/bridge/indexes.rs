//! Executes a language binding's calls on secondary indexes.

use serde_json::json;

use super::{Answer, groups::decimal};
use crate::{Bucket, Error, IndexOptions};

/// A call about the indexes of the bucket or group that it is made on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IndexCall {
    /// A page of the named index: [`Answer::List`].
    Page(String, IndexOptions),
    /// [`IndexQuery::count`](crate::IndexQuery::count) of the named index: [`Answer::Values`], with the number as
    /// decimal text.
    Count(String, IndexOptions),
    /// [`Bucket::indexes`]: [`Answer::Values`], with one JSON array of [`IndexInfo`](crate::IndexInfo)s.
    List,
    /// [`Bucket::drop_index`] of the named index: an empty [`Answer::Values`].
    Drop(String),
}

impl IndexCall {
    pub(super) async fn run(self, bucket: Bucket) -> Result<Answer, Error> {
        match self {
            Self::Page(name, options) => {
                let mut page = bucket.index(&name).query_with(options).await?;
                if bucket.group_name().is_some() {
                    // A binding takes each item's group from its stored names.
                    for item in &mut page.items {
                        let address = bucket.address(item.key.clone());
                        (item.bucket, item.key) = (String::from_utf8_lossy(&address.bucket).into_owned(), address.key);
                    }
                }
                Ok(Answer::List(page))
            }
            Self::Count(name, options) => {
                Ok(Answer::Values(vec![decimal(bucket.index(&name).query_with(options).count().await?)]))
            }
            Self::List => Ok(Answer::Values(vec![json!(bucket.indexes().await?).to_string().into()])),
            Self::Drop(name) => bucket.drop_index(&name).await.map(|()| Answer::Values(Vec::new())),
        }
    }
}
