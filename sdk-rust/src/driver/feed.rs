//! Makes the RPCs of a change feed (change data capture). They bypass the client's usual routing and retries, because
//! each must reach one specific node.

use std::{rc::Rc, time::Duration};

use dynamo::{
    feed::log::{Page, Request},
    ident::NodeId,
    operation::{Failure, Operation, Reply},
};
use schema::convert::{self, ReplyHeader};

use super::{Driver, jobs::connection_lost};
use crate::Error;

impl Driver {
    pub(crate) async fn feed_page(
        self: Rc<Self>,
        node: NodeId,
        request: Request,
        timeout: Duration,
    ) -> Result<Page, Error> {
        let budget = timeout + Duration::from_millis(request.wait_ms.into());
        let page = self.within(budget, async {
            let mut call = self.capabilities(node).await?.kv.feed_request();
            let mut wire = call.get().init_request();
            self.header(budget).encode(wire.reborrow().init_header());
            convert::encode_feed_request(wire, &request);
            let response = call.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            let header = ReplyHeader::decode(reply.get_header());
            // Without a failover region, retrying would make the feed wait forever in a region that was removed.
            let can_retry = !header.is_region_closed || !self.shared.config.failover.regions.is_empty();
            let refusal = |failure: Failure| Failure { retryable: failure.retryable && can_retry, ..failure };
            Ok((header, convert::decode_feed_page(reply).map_err(refusal)))
        });
        self.page_of(node, page.await).map_err(|failure| failure.error)
    }

    pub(crate) async fn read_at(
        self: Rc<Self>,
        node: NodeId,
        gets: Vec<Operation>,
        budget: Duration,
    ) -> Result<Vec<Reply>, Error> {
        let replies = self.within(budget, async {
            let mut call = self.capabilities(node).await?.kv.execute_request();
            let mut wire = call.get().init_request();
            // Give the node a shorter timeout than the client's, so that one slow key does not lose the others'
            // results.
            self.header(budget * 3 / 4).encode(wire.reborrow().init_header());
            convert::encode_operations(wire.init_operations(gets.len() as u32), &gets);
            let response = call.send().promise.await.map_err(connection_lost)?;
            let reply = response.get().and_then(|results| results.get_reply()).map_err(connection_lost)?;
            let results = reply.get_results().map_err(connection_lost)?;
            Ok((ReplyHeader::decode(reply.get_header()), convert::decode_replies(results, gets.len())))
        });
        self.page_of(node, replies.await).map_err(|failure| failure.error)
    }
}
