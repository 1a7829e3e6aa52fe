//! Layer decompression. The format is detected from magic bytes, since media types are often wrong.
//!
//! Layers are untrusted, so this does not use the C library that decodes deltas.

use std::io::{self, BufRead, BufReader, Read};

use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

const GZIP: &[u8] = &[0x1f, 0x8b];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// Bytes 1 to 3 of the magic of a zstd skippable frame; the first byte varies.
const ZSTD_SKIPPABLE: &[u8] = &[0x2a, 0x4d, 0x18];
/// The largest zstd window, which the decoder holds in memory. Levels up to 19 use 8 MiB. A layer with a larger one
/// is rejected.
const ZSTD_WINDOW_BYTES_MAX: u64 = 32 << 20;
/// Bytes that are decoded at a time.
const CHUNK_BYTES: usize = 128 << 10;

/// Returns a reader that decompresses gzip or zstd, and passes anything else through.
///
/// # Errors
/// When `source` cannot be read.
pub(crate) fn decompress<'a>(source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut source = BufReader::with_capacity(CHUNK_BYTES, source);
    let magic = source.fill_buf()?;
    if magic.starts_with(GZIP) {
        return Ok(Box::new(MultiGzDecoder::new(source)));
    }
    if magic.starts_with(ZSTD) || magic.get(1..4) == Some(ZSTD_SKIPPABLE) {
        let mut decoder = FrameDecoder::new();
        decoder.set_max_window_size(ZSTD_WINDOW_BYTES_MAX);
        return Ok(Box::new(Zstd { source, decoder, at_frame_start: true }));
    }
    Ok(Box::new(source))
}

/// Decodes a multi-frame zstd stream, ignoring skippable frames.
struct Zstd<R> {
    source: BufReader<R>,
    decoder: FrameDecoder,
    /// Whether the next bytes begin a frame.
    at_frame_start: bool,
}

impl<R: Read> Zstd<R> {
    /// Goes to the next frame that has content. False at the end.
    fn next_frame(&mut self) -> io::Result<bool> {
        while !self.source.fill_buf()?.is_empty() {
            match self.decoder.reset(&mut self.source) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    let length = u64::from(length);
                    let skipped = io::copy(&mut self.source.by_ref().take(length), &mut io::sink())?;
                    if skipped < length {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(error) => return Err(io::Error::new(io::ErrorKind::InvalidData, error.to_string())),
            }
        }
        Ok(false)
    }
}

impl<R: Read> Read for Zstd<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        loop {
            if self.at_frame_start {
                if !self.next_frame()? {
                    return Ok(0);
                }
                self.at_frame_start = false;
            }
            if self.decoder.can_collect() > 0 {
                return self.decoder.read(buffer);
            }
            if self.decoder.is_finished() {
                self.at_frame_start = true;
                continue;
            }
            let strategy = BlockDecodingStrategy::UptoBytes(CHUNK_BYTES);
            let decoded = self.decoder.decode_blocks(&mut self.source, strategy);
            decoded.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    fn unpacked(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut out = Vec::new();
        decompress(bytes)?.read_to_end(&mut out)?;
        Ok(out)
    }

    #[test]
    fn compression_formats_round_trip() {
        let text = b"coracle ".repeat(50_000);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&text).unwrap();
        let gzip = gzip.finish().unwrap();
        assert_eq!(unpacked(&gzip).unwrap(), text);
        let zstd =
            ruzstd::encoding::compress_to_vec(text.as_slice(), ruzstd::encoding::CompressionLevel::Fastest);
        assert_eq!(unpacked(&zstd).unwrap(), text);
        // Two frames with a skippable frame between them.
        let mut frames = zstd.clone();
        frames.extend([0x50, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3]);
        frames.extend(&zstd);
        assert_eq!(unpacked(&frames).unwrap(), text.repeat(2));
        assert_eq!(unpacked(&text).unwrap(), text);
        assert_eq!(unpacked(b"").unwrap(), b"");
        assert!(unpacked(&zstd[..zstd.len() - 20]).is_err());
        assert!(unpacked(&gzip[..gzip.len() - 20]).is_err());
    }

    // Threat model: Hostile layers
    #[test]
    fn rejects_large_zstd_windows() {
        for (window_log, is_accepted) in [(25_u8, true), (26, false), (33, false)] {
            // A frame with one block that repeats a zero.
            let frame = [ZSTD, &[0, (window_log - 10) << 3, 11, 0, 0, 0]].concat();
            let read = decompress(&frame[..]).unwrap().read_to_end(&mut Vec::new());
            assert_eq!(read.is_ok(), is_accepted, "{window_log}");
        }
    }
}
