//! Header blocks of SPDY/3: names and values, compressed with zlib over the whole life of a
//! connection, beginning with a dictionary that both sides know (section 2.6.10.1 of the draft
//! `draft-mbelshe-httpbis-spdy-00`).

use std::sync::LazyLock;

use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};

/// Largest header block, in bytes before compression. A larger one ends the connection.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Most headers of a stream.
const HEADERS_MAX: usize = 256;

/// The length-prefixed words that start the dictionary.
const WORDS: &str = "options|head|post|put|delete|trace|accept|accept-charset|accept-encoding|accept-language|\
    accept-ranges|age|allow|authorization|cache-control|connection|content-base|content-encoding|\
    content-language|content-length|content-location|content-md5|content-range|content-type|date|etag|expect|\
    expires|from|host|if-match|if-modified-since|if-none-match|if-range|if-unmodified-since|last-modified|\
    location|max-forwards|pragma|proxy-authenticate|proxy-authorization|range|referer|retry-after|server|te|\
    trailer|transfer-encoding|upgrade|user-agent|vary|via|warning|www-authenticate|method|get|status|200 OK|\
    version|HTTP/1.1|url|public|set-cookie|keep-alive|origin";
/// The rest of the dictionary.
const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505\
    203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized\
    403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
    Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
    chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,\
    text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

static DICTIONARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut dictionary = Vec::new();
    WORDS.split('|').for_each(|word| write_string(&mut dictionary, word));
    dictionary.extend_from_slice(TEXT.as_bytes());
    dictionary
});

/// A malformed header block.
#[derive(Debug, thiserror::Error)]
#[error("invalid header block: {0}")]
pub struct HeaderBlockError(&'static str);

/// The headers of a stream; names are in lower case.
pub(crate) type Headers = Vec<(String, String)>;

fn write_string(block: &mut Vec<u8>, text: &str) {
    block.extend_from_slice(&(text.len() as u32).to_be_bytes());
    block.extend_from_slice(text.as_bytes());
}

/// Decompresses a connection's header blocks, which must be passed in order.
pub(crate) struct Reader(Decompress);

impl Reader {
    pub(crate) fn new() -> Self {
        Self(Decompress::new(true))
    }

    /// Decodes one header block.
    ///
    /// # Errors
    /// [`HeaderBlockError`]; no later block can be decoded after that.
    pub(crate) fn read(&mut self, block: &[u8]) -> Result<Headers, HeaderBlockError> {
        parse(&self.inflate(block)?)
    }

    fn inflate(&mut self, block: &[u8]) -> Result<Vec<u8>, HeaderBlockError> {
        let begin = self.0.total_in();
        // One spare byte, to detect an oversized block.
        let mut out = Vec::with_capacity(BLOCK_BYTES_MAX + 1);
        let mut inflated = self.0.decompress_vec(block, &mut out, FlushDecompress::Sync);
        if inflated.as_ref().is_err_and(|error| error.needs_dictionary().is_some()) {
            self.0
                .set_dictionary(&DICTIONARY)
                .map_err(|_| HeaderBlockError("wrong compression dictionary"))?;
            let done = usize::try_from(self.0.total_in() - begin).unwrap_or(usize::MAX);
            let rest = block.get(done..).unwrap_or_default();
            inflated = self.0.decompress_vec(rest, &mut out, FlushDecompress::Sync);
        }
        inflated.map_err(|_| HeaderBlockError("invalid zlib data"))?;
        if out.len() > BLOCK_BYTES_MAX { Err(HeaderBlockError("too large")) } else { Ok(out) }
    }
}

fn parse(mut block: &[u8]) -> Result<Headers, HeaderBlockError> {
    let count = read_u32(&mut block)?;
    if count > HEADERS_MAX {
        return Err(HeaderBlockError("too many headers"));
    }
    (0..count).map(|_| Ok((read_string(&mut block)?, read_string(&mut block)?))).collect()
}

fn read_u32(block: &mut &[u8]) -> Result<usize, HeaderBlockError> {
    let (number, rest) = block.split_first_chunk().ok_or(HeaderBlockError("truncated"))?;
    *block = rest;
    Ok(u32::from_be_bytes(*number) as usize)
}

fn read_string(block: &mut &[u8]) -> Result<String, HeaderBlockError> {
    let length = read_u32(block)?;
    let (text, rest) = block.split_at_checked(length).ok_or(HeaderBlockError("truncated"))?;
    *block = rest;
    Ok(String::from_utf8_lossy(text).into_owned())
}

/// Compresses a connection's header blocks, which must be sent in order.
pub(crate) struct Writer(Compress);

impl Writer {
    pub(crate) fn new() -> Self {
        let mut compress = Compress::new(Compression::fast(), true);
        // Fails only once something was compressed.
        let _ = compress.set_dictionary(&DICTIONARY);
        Self(compress)
    }

    /// Encodes one header block.
    pub(crate) fn write(&mut self, headers: &[(&str, &str)]) -> Vec<u8> {
        let mut block = (headers.len() as u32).to_be_bytes().to_vec();
        for (name, value) in headers {
            write_string(&mut block, name);
            write_string(&mut block, value);
        }
        // Incompressible bytes grow by less than this.
        let mut out = Vec::with_capacity(2 * block.len() + 64);
        let _ = self.0.compress_vec(&block, &mut out, FlushCompress::Sync);
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dictionary_matches_the_specification() {
        assert_eq!(DICTIONARY.len(), 1423);
        let block = Writer::new().write(&[]);
        assert_eq!(block[2..6], [0xe3, 0xc6, 0xa7, 0xc2], "the dictionary checksum that clients send");
    }

    #[test]
    fn header_blocks_share_compression_state() {
        let mut writer = Writer::new();
        let mut reader = Reader::new();
        for headers in [&[("streamtype", "error")][..], &[("streamtype", "data"), ("port", "80")], &[]] {
            let read = reader.read(&writer.write(headers)).unwrap();
            let read: Vec<_> = read.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
            assert_eq!(read, headers);
        }
    }

    #[test]
    fn rejects_malformed_blocks() {
        assert!(Reader::new().read(b"plain text").is_err());
        let large = "x".repeat(BLOCK_BYTES_MAX);
        assert!(Reader::new().read(&Writer::new().write(&[("a", &large)])).is_err());
        for block in [&[][..], &[0, 0, 0, 9], &[0, 0, 0, 1, 255, 255, 255, 255, 1], &[255; 4]] {
            assert!(parse(block).is_err(), "{block:?}");
        }
    }
}
