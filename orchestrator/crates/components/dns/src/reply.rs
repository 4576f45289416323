//! Turns a DNS query message into its response.

use std::sync::Arc;

use hickory_resolver::proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_resolver::proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_resolver::proto::serialize::binary::{
    BinDecodable, BinDecoder, BinEncodable, BinEncoder,
};
use tokio::sync::{OwnedSemaphorePermit, watch};

use super::custom::Custom;
use super::forward::Forwarder;
use super::instruments::Received;
use super::zone::{Lookup, Objects, Zone};

/// The largest UDP payload that common networks carry without fragmentation.
const DATAGRAM_MAX: u16 = 1232;
/// The UDP payload size that every client accepts.
const DATAGRAM_MIN: u16 = 512;

/// A response, and the client's UDP size limit.
pub(super) struct Response {
    message: Message,
    limit: u16,
}

/// The result of reading a query.
pub(super) enum Reply {
    /// The response is complete.
    Ready(Response),
    /// The query must be forwarded first.
    Forward(PendingQuery),
}

/// A query that waits to be forwarded.
pub(super) struct PendingQuery {
    response: Response,
    name: Name,
    kind: RecordType,
    _permit: OwnedSemaphorePermit,
}

/// Answers queries for cluster names, and forwards the others.
pub(super) struct Responder<O> {
    pub(super) zone: Zone,
    pub(super) objects: O,
    pub(super) custom: watch::Receiver<Arc<Custom>>,
    pub(super) forwarder: Forwarder,
}

impl<O: Objects> Responder<O> {
    /// Handles a message; `None` if it is not a query.
    pub(super) fn read(&self, bytes: &[u8]) -> Option<Reply> {
        let header = Header::read(&mut BinDecoder::new(bytes)).ok()?;
        if header.metadata.message_type == MessageType::Response {
            return None;
        }

        let mut message = response(&header.metadata, ResponseCode::FormErr);
        let mut limit = DATAGRAM_MIN;
        let Ok(request) = Message::from_vec(bytes) else {
            return Some(Reply::Ready(Response { message, limit }));
        };
        message.queries.clone_from(&request.queries);

        // A query with EDNS gets a response with EDNS, and may allow larger datagrams (RFC 6891).
        if let Some(request_edns) = &request.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(DATAGRAM_MAX).set_dnssec_ok(request_edns.flags().dnssec_ok);
            message.edns = Some(edns);
            limit = request_edns.max_payload().clamp(DATAGRAM_MIN, DATAGRAM_MAX);
        }

        message.metadata.response_code = validate(&request);
        let response = Response { message, limit };
        Some(match &request.queries[..] {
            [query] if response.message.metadata.response_code == ResponseCode::NoError => {
                self.answer(response, query)
            }
            _ => Reply::Ready(response),
        })
    }

    fn answer(&self, mut response: Response, query: &Query) -> Reply {
        let message = &mut response.message;
        let kind = query.query_type();
        let answer = self.zone.answer(query.name(), kind, &self.objects, &self.custom.borrow());
        message.metadata.authoritative = answer != Lookup::Elsewhere;

        let name = match answer {
            Lookup::Records(answers, extra) => {
                message.answers = shuffled(answers);
                message.additionals = extra;
                return Reply::Ready(response);
            }
            Lookup::NoData | Lookup::NoName => {
                if answer == Lookup::NoName {
                    message.metadata.response_code = ResponseCode::NXDomain;
                }
                message.authorities.extend(self.zone.authority(query.name()));
                return Reply::Ready(response);
            }
            Lookup::Alias(aliases, target) => {
                message.answers = aliases;
                target
            }
            Lookup::Elsewhere => query.name().clone(),
        };

        let Some(permit) = self.forwarder.try_acquire() else {
            message.metadata.response_code = ResponseCode::ServFail;
            return Reply::Ready(response);
        };
        Reply::Forward(PendingQuery { response, name, kind, _permit: permit })
    }

    /// Counts a query, whose response has so many bytes.
    pub(super) fn count(&self, query: Received, response: &Response, bytes: usize) {
        self.forwarder.instruments.answered(query, &response.message, bytes);
    }

    /// Forwards the query, and completes the response with the upstream records.
    pub(super) async fn finish(&self, pending: PendingQuery) -> Response {
        let PendingQuery { mut response, name, kind, .. } = pending;
        let custom = Arc::clone(&self.custom.borrow());
        let upstream = self.forwarder.lookup(&name, kind, custom.forwarders(&name)).await;

        let message = &mut response.message;
        message.metadata.response_code = upstream.code;
        message.answers.extend(upstream.answers);
        message.authorities.extend(upstream.authority);
        response
    }
}

/// Shuffles the addresses, since clients take the first. CNAME records stay in front.
fn shuffled(mut records: Vec<Record>) -> Vec<Record> {
    use rand::seq::SliceRandom as _;
    let first =
        records.iter().take_while(|record| record.record_type() == RecordType::CNAME).count();
    records[first..].shuffle(&mut rand::rng());
    records
}

fn response(request: &Metadata, code: ResponseCode) -> Message {
    let mut message = Message::response(request.id, request.op_code);
    message.metadata.recursion_desired = request.recursion_desired;
    message.metadata.recursion_available = true;
    message.metadata.response_code = code;
    message
}

/// The error code for an unsupported request, or `NoError`.
fn validate(request: &Message) -> ResponseCode {
    let [query] = &request.queries[..] else { return ResponseCode::FormErr };
    match (request.metadata.op_code, query.query_class(), query.query_type()) {
        _ if request.edns.as_ref().is_some_and(|edns| edns.version() > 0) => ResponseCode::BADVERS,
        (OpCode::Query, DNSClass::IN, RecordType::AXFR | RecordType::IXFR) => ResponseCode::Refused,
        (OpCode::Query, DNSClass::IN, _) => ResponseCode::NoError,
        (OpCode::Query, ..) => ResponseCode::Refused,
        _ => ResponseCode::NotImp,
    }
}

impl Response {
    /// Encodes the response for UDP, truncated to the client's limit.
    pub(super) fn datagram(&self) -> Vec<u8> {
        encode(&self.message, self.limit)
    }

    /// Encodes the response for TCP, with its length prefix.
    pub(super) fn framed(&self) -> Vec<u8> {
        let bytes = encode(&self.message, u16::MAX);
        let length = u16::try_from(bytes.len()).expect("the encoder was given this limit");
        [&length.to_be_bytes()[..], &bytes].concat()
    }
}

fn encode(message: &Message, limit: u16) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(usize::from(DATAGRAM_MIN));
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    if let Err(error) = message.emit(&mut encoder) {
        logging::warn!(%error, "an answer cannot be written");
        return encode(&response(&message.metadata, ResponseCode::ServFail), limit);
    }
    bytes
}
