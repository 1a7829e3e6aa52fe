//! A stub resolver that queries one DNS server over UDP or TCP, using the search list in `/etc/resolv.conf`.

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use wasip2::random::random::get_random_u64;
use wasip2::sockets::network::ErrorCode;

use super::{CHUNK_BYTES, DatagramSocket, at, connect, lookup, wait};

/// The default DNS port.
pub const PORT: u16 = 53;

/// Resolver configuration.
pub struct Resolver {
    /// The server's IP address or host name.
    pub server: String,
    pub port: u16,
    pub is_tcp: bool,
    /// Whether to apply the search list in `domains`.
    pub searches: bool,
    pub domains: Vec<String>,
    /// Names with at least this many dots are tried as absolute names first.
    pub ndots: usize,
    /// Timeout per attempt, in seconds.
    pub timeout_s: u64,
    pub tries: u64,
}

impl Resolver {
    /// Reads the configuration from `/etc/resolv.conf`.
    pub fn from_resolv_conf() -> Self {
        let text = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let words = |key: &str| {
            let lines = text.lines().map(str::split_whitespace);
            let lines = lines.filter_map(|mut words| (words.next() == Some(key)).then_some(words));
            lines.flatten().map(str::to_owned).collect::<Vec<_>>()
        };
        let ndots =
            words("options").iter().rev().find_map(|option| option.strip_prefix("ndots:")?.parse().ok());
        Self {
            server: words("nameserver").into_iter().next().unwrap_or_else(|| "127.0.0.1".to_owned()),
            port: PORT,
            is_tcp: false,
            searches: true,
            domains: words("search"),
            ndots: ndots.unwrap_or(1),
            timeout_s: 5,
            tries: 3,
        }
    }

    /// Queries each candidate name in turn. Returns the first successful response, or the last response.
    pub fn search(&self, name: &str, kind: TYPE) -> Result<Vec<u8>, String> {
        let mut message = Vec::new();
        for candidate in self.candidates(name) {
            message = self.query(&candidate, kind)?;
            if Packet::parse(&message).is_ok_and(|packet| packet.rcode() == RCODE::NoError) {
                break;
            }
        }
        Ok(message)
    }

    fn candidates(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') || !self.searches {
            return vec![name.to_owned()];
        }
        let mut names: Vec<String> = self.domains.iter().map(|domain| format!("{name}.{domain}")).collect();
        let place = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(place, name.to_owned());
        names
    }

    fn query(&self, name: &str, kind: TYPE) -> Result<Vec<u8>, String> {
        let invalid = |error| format!("invalid domain name '{name}': {error}");
        let mut query = Packet::new_query(get_random_u64() as u16);
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        query.questions.push(Question::new(
            Name::new(name).map_err(invalid)?,
            kind.into(),
            CLASS::IN.into(),
            false,
        ));
        let query = query.build_bytes_vec().map_err(invalid)?;
        if !self.is_tcp {
            let message = self.query_udp(&query)?;
            if !Packet::parse(&message).is_ok_and(|packet| packet.has_flags(PacketFlag::TRUNCATION)) {
                return Ok(message);
            }
        }
        self.query_tcp(&query)
    }

    fn query_udp(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        let failed = |code: ErrorCode| format!("{}: {}", self.server, code.name().replace('-', " "));
        let socket = DatagramSocket::bind(0).map_err(failed)?;
        let server = at(lookup(&self.server)?[0], self.port);
        for _ in 0..self.tries {
            socket.send(server, query).map_err(failed)?;
            while wait(&socket.incoming.subscribe(), Some(self.timeout_s)).is_ok() {
                let datagram = socket.incoming.receive(1).map_err(failed)?.pop();
                // Accept only a response whose ID matches the query.
                if let Some(datagram) = datagram.filter(|datagram| datagram.data.starts_with(&query[..2])) {
                    return Ok(datagram.data);
                }
            }
        }
        Err(format!("{}: timed out", self.server))
    }

    /// Queries over TCP, where each message has a length prefix (RFC 1035, section 4.2.2).
    fn query_tcp(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        let connection = connect(&self.server, self.port, Some(self.timeout_s))?;
        connection.send(&[&(query.len() as u16).to_be_bytes(), query].concat())?;
        let mut bytes = Vec::new();
        loop {
            if let [high, low, rest @ ..] = bytes.as_slice()
                && let Some(message) = rest.get(..usize::from(u16::from_be_bytes([*high, *low])))
            {
                return Ok(message.to_vec());
            }
            wait(&connection.input.subscribe(), Some(self.timeout_s))?;
            bytes.extend(connection.input.read(CHUNK_BYTES).map_err(|_| "the server closed the connection")?);
        }
    }
}
