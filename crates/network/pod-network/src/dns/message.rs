//! DNS messages: parsing queries, building size-limited responses and upstream queries.

use std::net::IpAddr;

use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query as QuestionEntry, ResponseCode,
    emit_message_parts,
};
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncoder};

use crate::datagram::DATAGRAM_BYTES_MAX;

/// The UDP payload size that every client accepts (RFC 1035).
const DATAGRAM_BYTES_MIN: u16 = 512;
/// Size of the smallest record: a compressed name, ten fixed bytes and an IPv4 address. Used to bound the
/// number of records built for a response.
const RECORD_BYTES_MIN: usize = 16;
/// The TC (truncation) bit in the third byte of the header.
const TRUNCATED: u8 = 0b10;

/// The transport of a query and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// A parsed, valid query.
#[derive(Debug)]
pub(super) struct Query {
    /// In its original case, which the response echoes.
    pub(super) name: Name,
    pub(super) record_type: RecordType,
    /// The response, initially without records.
    pub(super) response: Response,
}

/// The outcome for a message that is not a valid query.
#[derive(Debug)]
pub(super) enum Rejection {
    Ignored,
    Answered(Vec<u8>),
}

/// A response under construction.
#[derive(Debug)]
pub(super) struct Response {
    message: Message,
    /// The largest response the client accepts.
    bytes_max: u16,
}

/// A query for the upstream name servers, with the client response that depends on it.
#[derive(Debug)]
pub(crate) struct UpstreamQuery {
    message: Vec<u8>,
    response: Response,
    /// Whether `response` holds a CNAME chain to append the upstream records to. Otherwise the upstream
    /// response is passed through.
    is_alias: bool,
    tcp_fallback: bool,
}

impl Query {
    /// Parses a query. Rejections and their response codes follow CoreDNS.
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
        let name = question.name().clone();
        let record_type = question.query_type();
        let class = question.query_class();
        let response = Response::new(&metadata, question, parsed.edns.as_ref(), transport);
        if class != DNSClass::IN {
            return Err(Rejection::Answered(response.encode_error(ResponseCode::Refused)));
        }
        if parsed.edns.is_some_and(|edns| edns.version() != 0) {
            return Err(Rejection::Answered(response.encode_error(ResponseCode::BADVERS)));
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

    /// The client's transaction id, which should be unique among its in-flight queries.
    pub(super) fn id(&self) -> u16 {
        self.message.metadata.id
    }

    /// One more than the most records that can fit, so that truncation is detected.
    pub(super) fn records_max(&self) -> usize {
        usize::from(self.bytes_max) / RECORD_BYTES_MIN + 1
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.message.answers.is_empty()
    }

    pub(super) fn set_code(&mut self, code: ResponseCode) {
        self.message.metadata.response_code = code;
    }

    /// Appends to the answer section.
    pub(super) fn add_answers(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.metadata.authoritative = true;
        self.message.answers.extend(records);
    }

    /// Appends to the authority section of a negative response.
    pub(super) fn add_authorities(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.metadata.authoritative = true;
        self.message.authorities.extend(records);
    }

    /// Appends to the additional section.
    pub(super) fn add_additionals(&mut self, records: impl IntoIterator<Item = Record>) {
        self.message.additionals.extend(records);
    }

    /// Encodes an error response with `code`.
    pub(super) fn encode_error(mut self, code: ResponseCode) -> Vec<u8> {
        self.message.answers.clear();
        self.message.metadata.authoritative = false;
        self.set_code(code);
        self.encode()
    }

    /// Encodes the response, omitting records beyond the client's size limit. Only omitted answers count as
    /// truncation.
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
    /// Forwards the client's query unchanged.
    pub(super) fn forwarded(message: &[u8], response: Response, transport: Transport) -> Self {
        Self {
            message: message.to_owned(),
            response,
            is_alias: false,
            tcp_fallback: transport == Transport::Tcp,
        }
    }

    /// Queries for `target`, the end of the CNAME chain in `response`.
    pub(super) fn follow_alias(target: &Name, record_type: RecordType, response: Response) -> Self {
        let mut message = Message::new(0, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(QuestionEntry::query(target.clone(), record_type));
        // If encoding fails, the empty message simply gets no response.
        let message = message.to_vec().unwrap_or_default();
        Self { message, response, is_alias: true, tcp_fallback: true }
    }

    /// The encoded query. The sender may replace its transaction id.
    pub(crate) fn message(&self) -> &[u8] {
        &self.message
    }

    /// Whether a truncated response must be retried over TCP.
    pub(crate) fn tcp_fallback(&self) -> bool {
        self.tcp_fallback
    }

    /// Builds the client's response from the upstream one; SERVFAIL if there is none.
    pub(crate) fn into_response(self, upstream: Option<Vec<u8>>) -> Vec<u8> {
        let Self { mut response, is_alias, .. } = self;
        let Some(mut upstream) = upstream else { return response.encode_error(ResponseCode::ServFail) };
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
            Err(_) => response.encode_error(ResponseCode::ServFail),
        }
    }

    /// For an address query, the name that the upstream servers would be queried for, in lowercase and without its
    /// trailing dot.
    pub(crate) fn address_name(&self) -> Option<String> {
        let query = Query::parse(&self.message, Transport::Udp).ok()?;
        let labels: Vec<_> = query.name.iter().map(String::from_utf8_lossy).collect();
        let name = labels.join(".").to_ascii_lowercase();
        matches!(query.record_type, RecordType::A | RecordType::AAAA).then_some(name)
    }

    /// Builds the client's response to an address query without the upstream servers.
    pub(crate) fn respond_with(mut self, addresses: Vec<IpAddr>) -> Vec<u8> {
        let Ok(query) = Query::parse(&self.message, Transport::Udp) else { return self.into_response(None) };
        self.response.add_ips(&query.name, query.record_type, addresses);
        self.response.encode()
    }

    /// Builds a REFUSED response, for when too many upstream queries are in flight.
    pub(crate) fn refuse(self) -> Vec<u8> {
        self.response.encode_error(ResponseCode::Refused)
    }
}

/// Encodes a response that consists of a header only.
fn header_only(request: &Metadata, code: ResponseCode) -> Vec<u8> {
    let [first, second] = request.id.to_be_bytes();
    let mut bytes = vec![first, second, 0x80 | u8::from(request.op_code) << 3, code.low()];
    bytes.resize(12, 0);
    bytes
}
