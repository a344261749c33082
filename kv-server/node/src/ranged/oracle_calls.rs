//! Carries the requests of the lock service to the oracle, and proves that the oracle had no successor when they were made.
//!
//! The proof is a round of the directory's group. With up to three voters, the request of another voter in the oracle's term replaces the
//! round, because the two are a majority. The request itself names its member and that term, so a relay never counts.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use multiraft::forward::CallReply;
use multiraft::ranged::{Source as _, Timestamp};
use prost::Message;
use raft_log::{NodeId, Term};

use super::Shared;
use super::lock_session::outcome;
use super::locks::{Effect, State};
use flotilla_keyspace::mvcc::range::MAP_GROUP;
use flotilla_proto::peer::{CallOptions, Mark, RangeCall, range_call::LockOp};
use flotilla_sql_store::service::{Client, Delivery, Request, Response, Server};
use flotilla_sql_store::testing::{Bug, bug};

/// Before a request that got no response is sent again.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// The requests in flight for each full millisecond of a round trip. On a faster link there is one: sharing it saves more than waiting costs.
const FLIGHTS_PER_MS: usize = 8;
const FLIGHTS_MAX: usize = 256;
/// The host's thread serves a request up to this size itself.
const IN_PLACE_BYTES: usize = 16 << 10;
/// The first byte of a response that is an [`Answer`].
const ANSWER: u8 = 0xff;

#[derive(Clone, PartialEq, Message)]
struct Answer {
    /// An encoded [`Response`].
    #[prost(bytes = "bytes", tag = "1")]
    response: Bytes,
    /// The number of dropped keyspaces.
    #[prost(uint64, tag = "2")]
    drops: u64,
    #[prost(message, optional, tag = "3")]
    mark: Option<Mark>,
}

impl Answer {
    fn read(bytes: &Bytes) -> Option<Self> {
        let is_answer = bytes.first() == Some(&ANSWER);
        is_answer.then(|| Self::decode(bytes.slice(1..)).ok())?
    }
}

impl Shared {
    /// A timestamp above all that were given out before. None if no oracle responds.
    pub(super) async fn timestamp(self: &Arc<Self>) -> Option<Timestamp> {
        let is_alone = self.draws.oracle.get().is_none() || self.handle.read_now(MAP_GROUP);
        if is_alone {
            return self.draws.draw().await;
        }
        let drawn = Box::pin(outcome(self.start_call(Client::now).1)).await;
        Some(Timestamp(drawn.ok()?.moment.timestamp))
    }

    /// Serves a request of this member's client in place, if this member is the oracle and has timestamps reserved.
    pub(super) fn serve_or_send(
        &self,
        state: &mut State,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let (delivery, term) = (
            state.client.delivery(),
            state.server.as_ref().map(|server| Term(server.term())),
        );
        if let Some((term, oracle)) = term.zip(self.draws.oracle.get()) {
            // The request exists already, so a confirmation before it is served is as good as one afterwards.
            let is_alone = oracle.source().confirm_now(term);
            if (is_alone || self.is_oracle_in(term))
                && let Some(response) = self.serve(state, term, &request, false, effects)
            {
                if delivery.needs_round && !is_alone {
                    effects.push(Effect::Confirm(term, delivery.number));
                }
                return state.client.respond(delivery.number, response, is_alone);
            }
        }
        effects.push(Effect::Send(request, delivery));
    }

    pub(super) fn confirm_response(self: &Arc<Self>, term: Term, number: u64) {
        let began = self.runtime.now();
        self.after_round(term, move |ranges, is_confirmed| match is_confirmed {
            true => ranges.end_flight(Some(began), |client| client.confirm(number)),
            false => ranges.fail_flight(number),
        });
    }

    fn after_round(
        self: &Arc<Self>,
        term: Term,
        then: impl FnOnce(Arc<Self>, bool) + Send + 'static,
    ) {
        let ranges = Arc::downgrade(self);
        let done = move |round: Result<(), _>| {
            if let Some(ranges) = ranges.upgrade() {
                let is_confirmed = round.is_ok() && ranges.is_oracle_in(term);
                then(ranges, is_confirmed);
            }
        };
        self.handle.read_barrier(MAP_GROUP, Box::new(done));
    }

    pub(super) fn send_request(self: &Arc<Self>, request: &Request, delivery: Delivery) {
        let Delivery {
            number,
            needs_round,
            follows,
        } = delivery;
        let (ranges, began) = (
            Arc::downgrade(self),
            needs_round.then(|| self.runtime.now()),
        );
        let answered = move |answer: Result<Bytes, _>| {
            let Some(ranges) = ranges.upgrade() else {
                return;
            };
            let response = answer
                .ok()
                .as_ref()
                .and_then(Answer::read)
                .and_then(|answer| {
                    ranges.draws.drops.fetch_max(answer.drops, Ordering::AcqRel);
                    ranges.draws.hear(answer.mark);
                    Response::decode(&answer.response)
                });
            match response {
                Some(response) => ranges.end_flight(began, |client| {
                    client.respond(number, response, needs_round)
                }),
                None => ranges.fail_flight(number),
            }
        };
        let (term, mut encoded) = (
            self.handle.voting_term(MAP_GROUP).map(|term| term.0),
            Vec::new(),
        );
        request.encode(&mut encoded);
        let call = RangeCall {
            lock_op: Some(LockOp::Request(encoded.into())),
            lock_extents: request.encode_extents().into(),
            lock_options: Some(CallOptions {
                term,
                waives_round: !needs_round,
                follows,
            }),
            ..RangeCall::default()
        };
        self.handle
            .call_leader(MAP_GROUP, call.encode_to_vec().into(), Box::new(answered));
    }

    /// Also adapts the number of requests in flight, given the start of one that has crossed the network.
    fn end_flight(self: &Arc<Self>, began: Option<Instant>, end: impl FnOnce(&mut Client)) {
        let took = began.map(|began| self.runtime.since(began));
        self.change_locks(|state| {
            if let Some(took) = took {
                // It rises slowly, so that a busy processor does not pass for a long link.
                state.round_trip = took.min(state.round_trip + took.min(RETRY_AFTER) / 128);
                let count = FLIGHTS_PER_MS * state.round_trip.as_millis() as usize;
                state.client.set_flights_max(count.min(FLIGHTS_MAX));
            }
            end(&mut state.client);
        });
    }

    /// The client retries after a pause.
    fn fail_flight(self: Arc<Self>, number: u64) {
        Arc::clone(&self.runtime).spawn(Box::pin(async move {
            if self.runtime.sleep(RETRY_AFTER).await {
                self.change_locks(|state| state.client.fail(number));
            }
        }));
    }

    pub(super) fn serve_member(
        self: &Arc<Self>,
        request: Bytes,
        extents: Bytes,
        options: CallOptions,
        reply: CallReply,
    ) {
        let term = self
            .locks
            .state()
            .server
            .as_ref()
            .map(|server| Term(server.term()));
        let term = term.filter(|term| request.len() <= IN_PLACE_BYTES && self.is_oracle_in(*term));
        let serve = move |ranges: &Arc<Self>, term| {
            let (request, mut effects) = (
                Request::decode(&request)?.with_extents(&extents)?,
                Vec::new(),
            );
            let response = ranges.change_locks(|state| {
                ranges.serve(state, term, &request, options.follows, &mut effects)
            });
            ranges.perform(effects);
            Some((NodeId(request.member()), term, response?))
        };
        if let Some(served) = term.and_then(|term| serve(self, term)) {
            return self.reply_to(served, options, reply);
        }
        let ranges = Arc::clone(self);
        self.runtime.spawn(Box::pin(async move {
            let served = async { serve(&ranges, ranges.draws.oracle.get()?.prepare().await?) };
            match served.await {
                Some(served) => ranges.reply_to(served, options, reply),
                None => reply(None),
            }
        }));
    }

    fn reply_to(
        self: &Arc<Self>,
        (member, term, response): (NodeId, Term, Response),
        options: CallOptions,
        reply: CallReply,
    ) {
        let encode = move |ranges: &Self| {
            let (drops, mut encoded) = (ranges.applied_map().ok()?.drops, Vec::new());
            response.encode(&mut encoded);
            let answer = Answer {
                response: encoded.into(),
                drops,
                mark: ranges.draws.mark(),
            };
            Some([&[ANSWER][..], &answer.encode_to_vec()].concat().into())
        };
        let is_confirmed = options.term == Some(term.0)
            && (self.handle.leads_with(MAP_GROUP, member, term) || bug(Bug::AnyRequestConfirms));
        if is_confirmed || options.waives_round {
            return reply(encode(self));
        }
        self.after_round(term, move |ranges, is_confirmed| {
            reply(encode(&ranges).filter(|_| is_confirmed))
        });
    }

    /// The oracle must have been prepared in this term: then the applied rows include those of all earlier terms.
    fn serve(
        &self,
        state: &mut State,
        term: Term,
        request: &Request,
        follows: bool,
        effects: &mut Vec<Effect>,
    ) -> Option<Response> {
        let (oracle, map) = (self.draws.oracle.get()?, self.applied_map().ok()?);
        state.server.take_if(|server| server.term() < term.0);
        let server = (state.server).get_or_insert_with(|| Server::new(term.0, &map.epochs));
        if server.term() != term.0 {
            return None;
        }
        server.set_rows(&map.epochs);
        server.serve(request, follows, |count| {
            let (first, is_low) = oracle.allocate(term, count)?;
            effects.extend(is_low.then_some(Effect::Reserve));
            Some(first.0)
        })
    }
}
