//! The RPC handlers of the `Kv` (client) and `Peer` (node-to-node) interfaces. A handler decodes a request, applies
//! admission control, passes it to its worker's event loop, waits, and encodes the reply; it has no protocol logic. If
//! the caller disconnects, the handler is dropped, but the operations that it has started still finish.

mod changes;
mod feed;
mod groups;
mod indexes;
pub mod kv;
pub mod listing;
pub mod peer;
pub mod rules;

use std::{rc::Rc, time::Instant};

use capnp::capability::Client;
use dynamo::operation::{ErrorCode, Failure};
use schema::convert::{ReplyHeader, list_length};
use wire::{Budget, ConnectionHandle, Limits, Socket};

use crate::{
    process::lifecycle::Lifecycle,
    worker::{AdmissionLimit, Driver, Results},
};

/// The context of an incoming request: its worker's event loop (driver), and the time from which its latency is
/// measured.
pub struct Arrival<'d> {
    driver: &'d Rc<Driver>,
    at: Instant,
}

impl<'d> Arrival<'d> {
    pub fn now(driver: &'d Rc<Driver>) -> Self {
        Self { driver, at: Instant::now() }
    }

    /// For a request that reads the wall clock: also waits while the node is checking its clock against its peers'.
    async fn settled(driver: &'d Rc<Driver>) -> Self {
        let arrival = Self::now(driver);
        driver.node.membership.clock.settled().await;
        arrival
    }

    pub fn reply_header(&self, admission: &AdmissionLimit) -> ReplyHeader {
        let known = self.driver.ring_snapshot();
        ReplyHeader {
            epoch: known.ring.epoch(),
            coordinator: known.me,
            load: admission.load(),
            server_micros: u32::try_from(self.at.elapsed().as_micros()).unwrap_or(u32::MAX),
            disk_ms: self.driver.node.store.disk_wait_ms(),
            distance_ms: self.driver.distance_ms(),
            wants_prompt_copies: self.driver.node.wants_prompt_copies(self.driver.node.clock.tick_of(self.at)),
            region_term: self.driver.node.membership.regions.term(),
            is_region_closed: self.driver.node.membership.regions.is_closed(),
            // First, so that the time is not from before the agreement.
            is_time_agreed: self.driver.node.membership.clock.is_agreed(),
            wall_ms: crate::process::clock::wall_ms(),
            ..ReplyHeader::default()
        }
    }

    pub fn lifecycle(&self) -> &Lifecycle {
        &self.driver.node.lifecycle
    }
}

/// Waits for the results of a call, or returns the error that kept it from starting.
async fn results<R>(begun: Result<Results<R>, Failure>) -> Result<Result<Vec<R>, Failure>, capnp::Error> {
    match begun {
        Err(failure) => Ok(Err(failure)),
        Ok(results) => {
            results.wait().await.map(Ok).ok_or_else(|| {
                capnp::Error::disconnected("the node stopped before the operations completed".to_owned())
            })
        }
    }
}

/// The failure of a malformed request.
pub fn unreadable(error: &capnp::Error) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, format!("the request is malformed ({error}); nothing was done"))
}

/// Instantiates the generic [`wire::serve`] in this crate, where it is optimized.
pub fn serve(socket: Socket, limits: Limits, budget: Budget, bootstrap: Client) -> ConnectionHandle {
    let connection = wire::serve(socket, limits, budget, bootstrap);
    connection.serve_directly(&[schema::KV_EXECUTE, schema::PEER_EXECUTE]);
    connection
}
