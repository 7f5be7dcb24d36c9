//! The RPC handlers of the `Kv` interface, which serves clients' operations and those that other nodes forward.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use capnp::Error;
use dynamo::{
    command::Command,
    feed::log::{ALL_BUCKETS, Page, Request},
    group::{Detail, OwnerList, Query},
    index::query::{self, Answer},
    operation::{Action, Address, ErrorCode, Failure, Operation, Reply},
};
use schema::{
    common_capnp::request_header,
    convert::{
        ChangesPage, ChangesRequest, ReplyHeader, RequestHeader, Scan, ScanPage, StoredChange, TraceContext,
        decode_delete, decode_feed_request, decode_get, decode_index_query, decode_list_query, decode_operations,
        decode_put, decode_scan, encode_changes_page, encode_delta, encode_failure, encode_feed_page,
        encode_index_answer, encode_owner_list, encode_replies, encode_reply, encode_ring, encode_scan_page, refusal,
    },
    kv_capnp::{kv, status_reply},
};
use wire::ConnectionHandle;

use super::{Arrival, changes, feed, indexes, list_length, listing, rules};
use crate::worker::{AdmissionLimit, CallOptions, Intake, Kind, NodeParts, RangeRead, StartedOperations, Target};

/// Cap'n Proto counts sizes in words.
const BYTES_PER_WORD: u64 = 8;

/// The `Kv` interface of one connection.
struct Kv {
    intake: Intake,
    connection: ConnectionHandle,
    status: EncodeStatus,
}

type EncodeStatus = fn(&NodeParts, ReplyHeader, status_reply::Builder<'_>);

/// A client's calls are authorized by [`rules::KV`]; a peer has no caller and is not restricted.
pub fn capability(intake: Intake, connection: ConnectionHandle, status: EncodeStatus) -> kv::Client {
    let gate = intake.caller.as_ref().map(|caller| rules::gate(&intake.driver, caller, rules::KV));
    let kv = Kv { intake, connection, status };
    match gate {
        Some(gate) => wire::new_gated_client(kv, gate),
        None => wire::new_client(kv),
    }
}

impl Kv {
    fn admission(&self) -> &AdmissionLimit {
        self.intake.quota.limit()
    }

    /// Starts operations, or counts them as refused.
    fn begin(
        &self,
        arrival: &Arrival<'_>,
        header: capnp::Result<request_header::Reader<'_>>,
        count: usize,
        (is_unrouted, is_background): (bool, bool),
        decode: impl FnOnce(usize) -> Result<Vec<Result<Command, Failure>>, Failure>,
    ) -> Result<StartedOperations, Failure> {
        let begun = RequestHeader::decode(header).and_then(|header| {
            arrival.lifecycle().check_welcome()?;
            let trace = header.traceparent.as_deref().and_then(TraceContext::parse);
            let terms = CallOptions {
                hops: header.hops,
                deadline: arrival.driver.deadline(header.budget_ms),
                trace,
                is_unrouted: is_unrouted && header.hops == 0,
                is_background,
            };
            self.intake.begin(terms, count, decode)
        });
        begun.inspect_err(|failure| arrival.driver.refuse(failure.code, count))
    }

    /// Starts a single operation.
    fn begin_one(
        &self,
        arrival: &Arrival<'_>,
        header: capnp::Result<request_header::Reader<'_>>,
        decode: impl FnOnce(usize) -> Result<Command, Failure>,
    ) -> Result<StartedOperations, Failure> {
        self.begin(arrival, header, 1, (false, false), |value_bytes_max| Ok(vec![decode(value_bytes_max)]))
    }

    /// Waits for the replies of the started operations, and for space to send them.
    async fn replies(
        &self,
        arrival: &Arrival<'_>,
        begun: Result<StartedOperations, Failure>,
    ) -> Result<Result<Vec<Reply>, Failure>, Error> {
        let (results, buckets) = match begun {
            Ok(StartedOperations { results, buckets }) => (Ok(results), buckets),
            Err(failure) => (Err(failure), Vec::new()),
        };
        let mut replies = super::results(results).await?;
        // Measured before the wait for a slow reader, which is not this node's latency.
        let node = &arrival.driver.node;
        node.client_latencies[arrival.driver.number].note(arrival.at.elapsed());
        if let Ok(replies) = &mut replies {
            node.backlog.make_room(&self.connection, replies).await;
            self.intake.note_read(&buckets, replies);
        }
        Ok(replies)
    }

    /// Counts a range read that is refused before it was decoded.
    fn accepted<T>(&self, request: Result<T, Failure>) -> Result<T, Failure> {
        request.inspect_err(|failure| self.intake.driver.refuse(failure.code, 1))
    }

    /// Waits for changes. The caller may lose its right meanwhile, so that is checked again after they were read.
    async fn next_changes(&self, arrival: &Arrival<'_>, asked: &ChangesRequest) -> Result<ChangesPage, Failure> {
        let (node, target) =
            (&arrival.driver.node, Target::Keys { bucket: asked.bucket.as_deref(), prefix: &asked.prefix });
        let read = RangeRead::new(Kind::Watch, target, arrival.at).waiting_up_to(asked.wait_ms);
        let serve = async {
            changes::check(node.config.watch_bytes)?;
            let page = changes::next_page(node, asked).await?;
            self.intake.check_range(&read).map(|()| page)
        };
        self.intake.read_range(&read, serve, |reply| reply.page.changes.len()).await
    }

    /// As for changes, the caller's right is checked before and after the wait.
    async fn feed_page(&self, arrival: &Arrival<'_>, asked: Request) -> Result<Page, Failure> {
        let (driver, bucket) = (arrival.driver, Some(asked.bucket.clone()).filter(|name| name != ALL_BUCKETS));
        let target = Target::Keys { bucket: bucket.as_deref(), prefix: &[] };
        let wait_ms = if asked.scan.is_some() { 0 } else { asked.wait_ms };
        let read = RangeRead::new(Kind::Feed, target, arrival.at).waiting_up_to(wait_ms);
        let serve = async {
            let page = feed::next_page(&driver.node, asked).await?;
            self.intake.check_range(&read).map(|()| page)
        };
        let page = self.intake.read_range(&read, serve, |page| page.entries.len()).await?;
        driver.counters.feed_entries.add(page.entries.len() as u64);
        driver.counters.feed_gaps.add(page.gap.is_some().into());
        Ok(page)
    }

    async fn scan_page(&self, arrival: &Arrival<'_>, epoch: u64, scan: &Scan) -> Result<ScanPage, Failure> {
        let target = Target::Keys { bucket: scan.bucket.as_deref(), prefix: &scan.prefix };
        let read = RangeRead::new(Kind::Scan, target, arrival.at);
        let serve = listing::scan_page(arrival.driver, epoch, scan);
        let (mut page, addresses) = self.intake.read_range(&read, serve, |(page, _)| page.keys.len()).await?;
        let places = page.keys.iter_mut().map(|key| &mut key.result).filter(|result| result.is_some());
        self.admit_results(places.collect(), addresses, false).await;
        Ok(page)
    }

    async fn owner_list(
        &self,
        arrival: &Arrival<'_>,
        header: &RequestHeader,
        query: &Query,
    ) -> Result<OwnerList, Failure> {
        let kind = if query.by_score { Kind::Ranking } else { Kind::List };
        let mut read = RangeRead::new(kind, Target::Group { bucket: &query.bucket, group: &query.group }, arrival.at);
        read.is_comparison = super::groups::is_comparison(arrival.driver, query);
        let serve = async {
            let admitted = self.intake.quota.admit(1)?.for_client();
            Ok((super::groups::owner_list(arrival.driver, header, query, &read.index_wait).await?, admitted))
        };
        let (mut list, _admitted) = self.intake.read_range(&read, serve, |(list, _)| list.items.len()).await?;
        let addresses = list.items.iter().take_while(|item| item.result.is_some()).map(query.addresses()).collect();
        let places = list.items.iter_mut().map(|item| &mut item.result).take_while(|result| result.is_some());
        self.admit_results(places.collect(), addresses, query.detail != Detail::Values).await;
        Ok(list)
    }

    async fn index_answer(
        &self,
        arrival: &Arrival<'_>,
        header: &RequestHeader,
        query: &query::Query,
    ) -> Result<Answer, Failure> {
        let target = match &query.range {
            Query { bucket, group, .. } if group.is_empty() => Target::Keys { bucket: Some(bucket), prefix: &[] },
            Query { bucket, group, .. } => Target::Group { bucket, group },
        };
        let mut read = RangeRead::new(Kind::List, target, arrival.at);
        read.is_comparison = indexes::is_comparison(arrival.driver, query);
        let serve = async {
            let admitted = self.intake.quota.admit(1)?.for_client();
            Ok((indexes::answer(arrival.driver, header, query).await?, admitted))
        };
        let count = |(answer, _): &(Answer, _)| answer.listing.as_ref().map_or(0, |listing| listing.list.items.len());
        let (mut answer, _admitted) = self.intake.read_range(&read, serve, count).await?;
        let items = answer.listing.as_mut().map_or(&mut [][..], |listing| &mut listing.list.items);
        let with_results = items.iter_mut().filter(|item| item.result.is_some());
        let (addresses, places): (Vec<_>, Vec<_>) = with_results
            .filter_map(|item| Some((answer.definition.address(&item.sort_key)?, &mut item.result)))
            .unzip();
        self.admit_results(places, addresses, false).await;
        // A reply has results for its first items, and the client reads those whose result is an error.
        let last = items.iter().rposition(|item| item.result.is_some()).unwrap_or(0);
        for item in &mut items[..last] {
            item.result.get_or_insert_with(|| Box::new(refusal(Failure::new(ErrorCode::Unavailable, ""))));
        }
        Ok(answer)
    }

    /// Limits count the results that a page includes as gets. If one refuses them, they are removed. The client then sends
    /// those gets, and retries as usual.
    async fn admit_results(
        &self,
        mut places: Vec<&mut Option<Box<Reply>>>,
        addresses: Vec<Address>,
        without_values: bool,
    ) {
        let mut results: Vec<Reply> = places.iter_mut().filter_map(|place| Some(*place.take()?)).collect();
        let get = |address| {
            let action = Action::Get { without_values };
            Ok(Operation { address, consistency: Default::default(), action }.into())
        };
        let mut gets: Vec<_> = addresses.into_iter().take(results.len()).map(get).collect();
        let caller = self.intake.caller.as_ref().filter(|_| !gets.is_empty());
        if let Ok(buckets) = caller.map(|caller| caller.admit_listed(&mut gets)).transpose()
            && gets.iter().all(Result::is_ok)
        {
            self.intake.driver.node.backlog.make_room(&self.connection, &mut results).await;
            self.intake.note_read(&buckets.unwrap_or_default(), &results);
            places.into_iter().zip(results).for_each(|(place, result)| *place = Some(Box::new(result)));
        }
    }
}

impl kv::Server for Kv {
    async fn execute(self: Rc<Self>, params: kv::ExecuteParams, mut wire: kv::ExecuteResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        let request = params.get()?.get_request()?;
        let operations = request.get_operations()?;
        let decode = |value_bytes_max| {
            let mut decoded = decode_operations(operations, value_bytes_max)?;
            if request.get_can_stamp() {
                let epoch = request.get_header().map_or(0, |header| header.get_epoch());
                arrival.driver.ask_for_stamps(&mut decoded, epoch);
                arrival.driver.refuse_unknown_strong(&mut decoded, epoch);
            }
            Ok(decoded)
        };
        let flags = (request.get_unrouted(), request.get_background());
        // The decoder refuses a batch above the limit, with its own message.
        let begun = self.begin(&arrival, request.get_header(), operations.len() as usize, flags, decode);
        // Everything was copied out of the message; its memory must not be held until the replies have come.
        drop(params);
        let replies = self.replies(&arrival, begun).await?;
        let mut reply = wire.get().init_reply();
        let header = ReplyHeader { paced_ms: self.intake.quota.paced_ms(), ..arrival.reply_header(self.admission()) };
        header.encode(reply.reborrow().init_header());
        match replies {
            Ok(replies) => encode_replies(reply.init_results(list_length(replies.len())), &replies),
            Err(failure) => encode_failure(reply.init_results(1).get(0).init_error(), &failure),
        }
        Ok(())
    }

    async fn get(self: Rc<Self>, params: kv::GetParams, mut wire: kv::GetResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        let request = params.get()?.get_request()?;
        let get = request.get_get()?;
        let begun = self.begin_one(&arrival, request.get_header(), |_| decode_get(get));
        drop(params);
        let reply = only(self.replies(&arrival, begun).await?);
        let mut wire = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(wire.reborrow().init_header());
        encode_reply(wire.init_result(), &reply);
        Ok(())
    }

    async fn put(self: Rc<Self>, params: kv::PutParams, mut wire: kv::PutResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        let request = params.get()?.get_request()?;
        let put = request.get_put()?;
        let begun = self.begin_one(&arrival, request.get_header(), |value_bytes_max| decode_put(put, value_bytes_max));
        drop(params);
        let reply = only(self.replies(&arrival, begun).await?);
        let mut wire = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(wire.reborrow().init_header());
        encode_reply(wire.init_result(), &reply);
        Ok(())
    }

    async fn delete(self: Rc<Self>, params: kv::DeleteParams, mut wire: kv::DeleteResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        let request = params.get()?.get_request()?;
        let delete = request.get_delete()?;
        let begun = self.begin_one(&arrival, request.get_header(), |_| decode_delete(delete));
        drop(params);
        let reply = only(self.replies(&arrival, begun).await?);
        let mut wire = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(wire.reborrow().init_header());
        encode_reply(wire.init_result(), &reply);
        Ok(())
    }

    async fn ring(self: Rc<Self>, params: kv::RingParams, mut wire: kv::RingResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        let request = params.get()?.get_request()?;
        let known = Arc::clone(&self.intake.driver.ring_snapshot());
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        if let Some(known) = self.intake.driver.node.membership.regions.get() {
            reply.set_region(known.list.name(known.me));
            let rings: Vec<u8> = known.list.regions.iter().flat_map(|region| region.ring.id.to_be_bytes()).collect();
            reply.set_linked_rings(&rings);
        }
        let is_current = request.get_have_epoch() == known.ring.epoch()
            && request.get_have_hash().is_ok_and(|hash| *hash == known.layout_hash);
        let asks_for_all = request.get_pages().is_ok_and(|pages| pages.is_empty());
        let counters = &self.intake.driver.counters;
        counters.layouts_asked_for.one();
        if is_current && asks_for_all {
            reply.set_unchanged(());
        } else {
            counters.layouts_told.one();
            let delta = match request.get_have_hash() {
                Ok(hash) if request.get_deltas() && asks_for_all => known.delta_from(request.get_have_epoch(), hash),
                Ok(_) | Err(_) => None,
            };
            if delta.is_some_and(|delta| encode_delta(reply.reborrow().init_delta(), &delta)) {
                counters.layouts_told_as_deltas.one();
            } else {
                encode_ring(reply.reborrow().init_ring(), known.layout(), &known.layout_hash, request.get_pages());
            }
        }
        counters.layouts_told_bytes.add(reply.into_reader().total_size()?.word_count * BYTES_PER_WORD);
        Ok(())
    }

    async fn scan(self: Rc<Self>, params: kv::ScanParams, mut wire: kv::ScanResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.intake.driver).await;
        let request = params.get()?.get_request()?;
        let (header, scan) = (RequestHeader::decode(request.get_header()), decode_scan(request));
        drop(params);
        let page = match self.accepted(arrival.lifecycle().check_welcome().and_then(|()| Ok((header?, scan?)))) {
            Ok((header, scan)) => self.scan_page(&arrival, header.epoch, &scan).await,
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        encode_scan_page(reply, &page);
        Ok(())
    }

    async fn list(self: Rc<Self>, params: kv::ListParams, mut wire: kv::ListResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.intake.driver).await;
        let request = params.get()?.get_request()?;
        let (header, query) = (RequestHeader::decode(request.get_header()), decode_list_query(request));
        drop(params);
        let list = match self.accepted(arrival.lifecycle().check_welcome().and_then(|()| Ok((header?, query?)))) {
            Ok((header, query)) => self.owner_list(&arrival, &header, &query).await,
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        encode_owner_list(reply, &list);
        Ok(())
    }

    async fn query(self: Rc<Self>, params: kv::QueryParams, mut wire: kv::QueryResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.intake.driver).await;
        let request = params.get()?.get_request()?;
        let (header, query) = (RequestHeader::decode(request.get_header()), decode_index_query(request));
        drop(params);
        let answer = match self.accepted(arrival.lifecycle().check_welcome().and_then(|()| Ok((header?, query?)))) {
            Ok((header, query)) => self.index_answer(&arrival, &header, &query).await,
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        encode_index_answer(reply, &answer);
        Ok(())
    }

    async fn changes(self: Rc<Self>, params: kv::ChangesParams, mut wire: kv::ChangesResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.intake.driver).await;
        let request = params.get()?.get_request()?;
        let (header, asked) = (RequestHeader::decode(request.get_header()), ChangesRequest::decode(request));
        drop(params);
        // A drained node still takes part as a replica, so its changes count.
        let page = match self.accepted(arrival.lifecycle().check_serving().and(header).and(asked)) {
            Ok(asked) => self.next_changes(&arrival, &asked).await,
            Err(failure) => Err(failure),
        };
        if let (Some(caller), Ok(ChangesPage { page, .. })) = (&self.intake.caller, &page) {
            let buckets: Vec<Bytes> = page.changes.iter().map(|change| change.bucket.clone()).collect();
            let bytes = |change: &StoredChange| change.value.as_ref().map_or(0, |value| value.len() as u64);
            caller.note_read(&buckets, page.changes.iter().map(bytes));
        }
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        encode_changes_page(reply, &page);
        Ok(())
    }

    async fn feed(self: Rc<Self>, params: kv::FeedParams, mut wire: kv::FeedResults) -> Result<(), Error> {
        let arrival = Arrival::settled(&self.intake.driver).await;
        let request = params.get()?.get_request()?;
        let (header, asked) = (RequestHeader::decode(request.get_header()), decode_feed_request(request));
        drop(params);
        let page = match self.accepted(arrival.lifecycle().check_serving().and(header).and(asked)) {
            Ok(asked) => self.feed_page(&arrival, asked).await,
            Err(failure) => Err(failure),
        };
        let mut reply = wire.get().init_reply();
        arrival.reply_header(self.admission()).encode(reply.reborrow().init_header());
        encode_feed_page(reply, &page);
        Ok(())
    }

    async fn status(self: Rc<Self>, _: kv::StatusParams, mut wire: kv::StatusResults) -> Result<(), Error> {
        let arrival = Arrival::now(&self.intake.driver);
        (self.status)(&self.intake.driver.node, arrival.reply_header(self.admission()), wire.get().init_reply());
        Ok(())
    }
}

/// The reply of a single operation.
fn only(replies: Result<Vec<Reply>, Failure>) -> Reply {
    let unanswered = || Failure {
        maybe_applied: true,
        ..Failure::new(ErrorCode::Internal, "an operation has no reply; please report this bug")
    };
    match replies {
        Ok(mut replies) => replies.pop().unwrap_or_else(|| refusal(unanswered())),
        Err(failure) => refusal(failure),
    }
}
