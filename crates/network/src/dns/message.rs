//! Messages: which are queries, how long their answers may be, and what others are asked.

use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query as QuestionEntry, ResponseCode,
    emit_message_parts,
};
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncoder};

use crate::datagram::DATAGRAM_BYTES_MAX;

/// Bytes that everybody takes in a datagram (RFC 1035).
const DATAGRAM_BYTES_MIN: u16 = 512;
/// Bytes of the shortest record: a compressed name, ten bytes and an IPv4 address. No more records are made than
/// fit into an answer at that.
const RECORD_BYTES_MIN: usize = 16;
/// The bit of the third byte that marks an answer from which something is missing.
const TRUNCATED: u8 = 0b10;

/// How a message came; its answer goes the same way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// A question that the server may answer.
#[derive(Debug)]
pub(super) struct Query {
    /// As it was written: an answer repeats its upper and lower case.
    pub(super) name: Name,
    pub(super) record_type: RecordType,
    /// Without records yet.
    pub(super) response: Response,
}

/// A message that is not such a question.
#[derive(Debug)]
pub(super) enum Rejection {
    Ignored,
    Answered(Vec<u8>),
}

/// An answer that is being made.
#[derive(Debug)]
pub(super) struct Response {
    message: Message,
    /// Bytes that the client takes.
    bytes_max: u16,
}

/// What other name servers are asked, for an answer that needs theirs.
#[derive(Debug)]
pub(crate) struct UpstreamQuery {
    message: Vec<u8>,
    response: Response,
    /// Whether `response` has aliases, to which their records belong. Their answer is passed on as it is otherwise.
    is_alias: bool,
    tcp_fallback: bool,
}

impl Query {
    /// Reads a message. Which are refused, and how, follows CoreDNS.
    pub(super) fn parse(message: &[u8], transport: Transport) -> Result<Self, Rejection> {
        let header = Header::read(&mut BinDecoder::new(message)).map_err(|_| Rejection::Ignored)?;
        let Header { metadata, counts } = header;
        if metadata.message_type == MessageType::Response {
            return Err(Rejection::Ignored);
        }
        if metadata.op_code != OpCode::Query {
            return Err(Rejection::Answered(header_only(&metadata, ResponseCode::NotImp)));
        }
        let malformed = || Rejection::Answered(header_only(&metadata, ResponseCode::FormErr));
        if counts.queries != 1 || counts.answers > 1 || counts.authorities > 1 || counts.additionals > 2 {
            return Err(malformed());
        }
        let mut parsed = Message::from_vec(message).map_err(|_| malformed())?;
        let question = parsed.queries.pop().ok_or_else(malformed)?;
        let (name, record_type, class) =
            (question.name().clone(), question.query_type(), question.query_class());
        let response = Response::new(&metadata, question, parsed.edns.as_ref(), transport);
        if class != DNSClass::IN {
            return Err(Rejection::Answered(response.fail(ResponseCode::Refused)));
        }
        if parsed.edns.is_some_and(|edns| edns.version() != 0) {
            return Err(Rejection::Answered(response.fail(ResponseCode::BADVERS)));
        }
        Ok(Self { name, record_type, response })
    }
}

impl Response {
    fn new(request: &Metadata, question: QuestionEntry, edns: Option<&Edns>, transport: Transport) -> Self {
        let mut message = Message::response(request.id, request.op_code);
        message.metadata = Metadata::response_from_request(request);
        message.add_query(question);
        let payload = edns.map_or(DATAGRAM_BYTES_MIN, |edns| edns.max_payload().max(DATAGRAM_BYTES_MIN));
        if let Some(edns) = edns {
            let mut own = Edns::new();
            own.set_max_payload(payload).set_dnssec_ok(edns.flags().dnssec_ok);
            message.set_edns(own);
        }
        let bytes_max = match transport {
            Transport::Udp => payload.min(DATAGRAM_BYTES_MAX as u16),
            Transport::Tcp => u16::MAX,
        };
        Self { message, bytes_max }
    }

    /// What the client calls the query; no two that are under way should have the same.
    pub(super) fn id(&self) -> u16 {
        self.message.metadata.id
    }

    /// The most records that may fit, and one more, so that it shows if they do not.
    pub(super) fn records_max(&self) -> usize {
        usize::from(self.bytes_max) / RECORD_BYTES_MIN + 1
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.message.answers.is_empty()
    }

    pub(super) fn set_code(&mut self, code: ResponseCode) {
        self.message.metadata.response_code = code;
    }

    /// Adds to what answers the question.
    pub(super) fn add_answers(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.metadata.authoritative = true;
        self.message.answers.extend(records);
    }

    /// Says who is responsible for a name without an answer.
    pub(super) fn add_authorities(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.metadata.authoritative = true;
        self.message.authorities.extend(records);
    }

    /// Adds what the client would ask for next.
    pub(super) fn add_additionals(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.additionals.extend(records);
    }

    /// The answer of a query that failed.
    pub(super) fn fail(mut self, code: ResponseCode) -> Vec<u8> {
        self.message.answers.clear();
        self.message.metadata.authoritative = false;
        self.set_code(code);
        self.encode()
    }

    /// The message. Records that the client has no room for are left out, which is marked if they are answers.
    pub(super) fn encode(self) -> Vec<u8> {
        let Message { metadata, queries, answers, authorities, additionals, edns, .. } = &self.message;
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.bytes_max);
        let encoded = emit_message_parts(
            metadata,
            &mut queries.iter(),
            &mut answers.iter(),
            &mut authorities.iter(),
            &mut additionals.iter(),
            edns.as_ref(),
            None,
            &mut encoder,
        );
        match encoded {
            Ok(header) => {
                let is_complete = usize::from(header.counts.answers) == answers.len() && !metadata.truncation;
                if let Some(flags) = bytes.get_mut(2).filter(|_| is_complete) {
                    *flags &= !TRUNCATED;
                }
                bytes
            }
            Err(_) => header_only(metadata, ResponseCode::ServFail),
        }
    }
}

impl UpstreamQuery {
    /// Asks what a client has asked.
    pub(super) fn forwarded(message: &[u8], response: Response, transport: Transport) -> Self {
        Self {
            message: message.to_owned(),
            response,
            is_alias: false,
            tcp_fallback: transport == Transport::Tcp,
        }
    }

    /// Asks what the last of the aliases in `response` leads to.
    pub(super) fn follow_alias(target: &Name, record_type: RecordType, response: Response) -> Self {
        let mut message = Message::new(0, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(QuestionEntry::query(target.clone(), record_type));
        // A question that is none gets no answer.
        let message = message.to_vec().unwrap_or_default();
        Self { message, response, is_alias: true, tcp_fallback: true }
    }

    /// The message to send, with any transaction id.
    pub(crate) fn message(&self) -> &[u8] {
        &self.message
    }

    /// Whether an answer from which something is missing has to be asked for again by TCP.
    pub(crate) fn tcp_fallback(&self) -> bool {
        self.tcp_fallback
    }

    /// The answer to the client once others have given theirs, or none.
    pub(crate) fn into_response(self, upstream: Option<Vec<u8>>) -> Vec<u8> {
        let Self { mut response, is_alias, .. } = self;
        let Some(mut upstream) = upstream else { return response.fail(ResponseCode::ServFail) };
        if !is_alias {
            if let Some(id) = upstream.get_mut(..2) {
                id.copy_from_slice(&response.id().to_be_bytes());
            }
            return upstream;
        }
        match Message::from_vec(&upstream) {
            Ok(upstream) => {
                response.message.metadata.truncation = upstream.metadata.truncation;
                response.add_answers(upstream.answers);
                response.encode()
            }
            Err(_) => response.fail(ResponseCode::ServFail),
        }
    }

    /// The answer to the client where too many questions are under way.
    pub(crate) fn refuse(self) -> Vec<u8> {
        self.response.fail(ResponseCode::Refused)
    }
}

/// An answer that is a header only.
fn header_only(request: &Metadata, code: ResponseCode) -> Vec<u8> {
    let [first, second] = request.id.to_be_bytes();
    let mut bytes = vec![first, second, 0x80 | u8::from(request.op_code) << 3, code.low()];
    bytes.resize(12, 0);
    bytes
}
