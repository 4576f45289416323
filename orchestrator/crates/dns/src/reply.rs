//! One message in, one message out.

use hickory_resolver::proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_resolver::proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_resolver::proto::serialize::binary::{
    BinDecodable, BinDecoder, BinEncodable, BinEncoder,
};
use tokio::sync::OwnedSemaphorePermit;

use super::forward::Forwarder;
use super::zone::{Answer, Objects, Zone};

/// The largest datagram that crosses the usual networks in one piece.
const DATAGRAM_MAX: u16 = 1232;
/// What every client takes.
const DATAGRAM_MIN: u16 = 512;

/// An answer, and how much of it a datagram to this client may hold.
pub(super) struct Response {
    message: Message,
    limit: u16,
}

/// What can be said to a message.
pub(super) enum Reply {
    /// This.
    Now(Response),
    /// Nothing before somebody else was asked.
    After(Open),
}

/// A question that is not answered yet.
pub(super) struct Open {
    response: Response,
    name: Name,
    kind: RecordType,
    _place: OwnedSemaphorePermit,
}

/// Answers questions: those about the cluster itself, others by asking.
pub(super) struct Responder<O> {
    pub(super) zone: Zone,
    pub(super) objects: O,
    pub(super) forwarder: Forwarder,
}

impl<O: Objects> Responder<O> {
    /// Reads a message; `None` for what is no question at all.
    pub(super) fn read(&self, bytes: &[u8]) -> Option<Reply> {
        let header = Header::read(&mut BinDecoder::new(bytes)).ok()?;
        if header.metadata.message_type == MessageType::Response {
            return None;
        }
        let mut message = response(&header.metadata, ResponseCode::FormErr);
        let mut limit = DATAGRAM_MIN;
        let Ok(request) = Message::from_vec(bytes) else {
            return Some(Reply::Now(Response { message, limit }));
        };
        message.queries.clone_from(&request.queries);
        if let Some(asked) = &request.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(DATAGRAM_MAX).set_dnssec_ok(asked.flags().dnssec_ok);
            message.edns = Some(edns);
            limit = asked.max_payload().clamp(DATAGRAM_MIN, DATAGRAM_MAX);
        }
        message.metadata.response_code = refusal(&request);
        let response = Response { message, limit };
        Some(match &request.queries[..] {
            [query] if response.message.metadata.response_code == ResponseCode::NoError => {
                self.answer(response, query)
            }
            _ => Reply::Now(response),
        })
    }

    fn answer(&self, mut response: Response, query: &Query) -> Reply {
        let message = &mut response.message;
        let kind = query.query_type();
        let answer = self.zone.answer(query.name(), kind, &self.objects);
        message.metadata.authoritative = answer != Answer::Elsewhere;
        let name = match answer {
            Answer::Records(answers, extra) => {
                message.answers = shuffled(answers);
                message.additionals = extra;
                return Reply::Now(response);
            }
            Answer::NoData | Answer::NoName => {
                if answer == Answer::NoName {
                    message.metadata.response_code = ResponseCode::NXDomain;
                }
                message.authorities = vec![self.zone.authority()];
                return Reply::Now(response);
            }
            Answer::Alias(aliases, target) => {
                message.answers = aliases;
                target
            }
            Answer::Elsewhere => query.name().clone(),
        };
        let Some(place) = self.forwarder.place() else {
            message.metadata.response_code = ResponseCode::ServFail;
            return Reply::Now(response);
        };
        Reply::After(Open { response, name, kind, _place: place })
    }

    /// Asks others, and completes the answer with what they say.
    pub(super) async fn finish(&self, open: Open) -> Response {
        let Open { mut response, name, kind, .. } = open;
        let told = self.forwarder.ask(&name, kind).await;
        let message = &mut response.message;
        message.metadata.response_code = told.code;
        message.answers.extend(told.answers);
        message.authorities.extend(told.authority);
        response
    }
}

/// Clients take the first address: it is another one each time. Aliases stay before what they lead to.
fn shuffled(mut records: Vec<Record>) -> Vec<Record> {
    use rand::seq::SliceRandom as _;
    let first = records.iter().take_while(|one| one.record_type() == RecordType::CNAME).count();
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

/// What is not served, by the code that says so.
fn refusal(request: &Message) -> ResponseCode {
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
    /// As it goes into a datagram, cut to what the client takes.
    pub(super) fn datagram(&self) -> Vec<u8> {
        encode(&self.message, self.limit)
    }

    /// As it goes into a stream: its length first.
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
