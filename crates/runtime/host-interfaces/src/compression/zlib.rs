//! DEFLATE, with or without the zlib or gzip wrapper. zlib-rs panics on invalid options, so they are checked first.

use coracle_util::budget::Reservation;
use zlib_rs::{
    Deflate, DeflateConfig, DeflateError, DeflateFlush, Inflate, InflateError, InflateFlush, Status, Strategy,
};

use super::wit::{Error, Flush, Format, Options};
use super::{Engine, Progress, Result, in_range};
use crate::Context;

/// The state and the hash table. The window and the output buffer depend on the options.
const DEFLATE_FIXED_BYTES: usize = 144 << 10;
/// The state and the largest window.
const INFLATE_BYTES: usize = 48 << 10;
/// zlib selects gzip when this is added to the window bits.
const GZIP_WINDOW_BITS: u8 = 16;

pub(super) fn open(context: &Context, options: Options) -> Result<Box<dyn Engine>> {
    if options.is_compressing {
        Ok(Box::new(Compressor::open(context, &options)?))
    } else {
        Ok(Box::new(Decompressor::open(context, options)?))
    }
}

struct Compressor {
    stream: Deflate,
    _charge: Reservation,
}

impl Compressor {
    fn open(context: &Context, options: &Options) -> Result<Self> {
        let level = in_range("level", options.level.unwrap_or(-1), -1..=9)?;
        let window_bits_min = if options.format == Format::Zlib { 8 } else { 9 };
        let window_bits = in_range("window bits", options.window_bits.unwrap_or(15), window_bits_min..=15)?;
        let memory_level = in_range("memory level", options.memory_level.unwrap_or(8), 1..=9)?;
        let strategy = Strategy::try_from(i32::from(options.strategy.unwrap_or(0)))
            .map_err(|()| Error::Invalid("invalid strategy: expected 0 to 4".into()))?;

        let charge = context.reserve(DEFLATE_FIXED_BYTES + (4 << window_bits) + (512 << memory_level))?;
        let mut stream = Deflate::new_with_config(DeflateConfig {
            level,
            window_bits: match options.format {
                Format::Deflate => -i32::from(window_bits),
                Format::Gzip => i32::from(window_bits + GZIP_WINDOW_BITS),
                _ => i32::from(window_bits),
            },
            mem_level: i32::from(memory_level),
            strategy,
            ..DeflateConfig::default()
        });
        if options.format != Format::Gzip && !options.dictionary.is_empty() {
            stream.set_dictionary(&options.dictionary).map_err(invalid)?;
        }
        Ok(Self { stream, _charge: charge })
    }
}

impl Engine for Compressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], flush: Flush) -> Result<Progress> {
        let flush = match flush {
            Flush::None => DeflateFlush::NoFlush,
            Flush::Partial => DeflateFlush::PartialFlush,
            Flush::Sync => DeflateFlush::SyncFlush,
            Flush::Full => DeflateFlush::FullFlush,
            Flush::Finish => DeflateFlush::Finish,
            Flush::Block => DeflateFlush::Block,
        };
        let read = self.stream.total_in();
        let written = self.stream.total_out();
        let status = self.stream.compress(input, output, flush).map_err(invalid)?;
        Ok(Progress {
            consumed: (self.stream.total_in() - read) as usize,
            produced: (self.stream.total_out() - written) as usize,
            is_finished: status == Status::StreamEnd,
        })
    }

    fn set_level(&mut self, level: i32) -> Result<()> {
        match self.stream.set_level(level).map_err(invalid)? {
            Status::BufError => {
                Err(Error::Invalid("failed to change the level: the stream is not flushed".into()))
            }
            _ => Ok(()),
        }
    }
}

struct Decompressor {
    stream: Inflate,
    /// Held until a zlib header requests it.
    dictionary: Vec<u8>,
    _charge: Reservation,
}

impl Decompressor {
    fn open(context: &Context, options: Options) -> Result<Self> {
        let window_bits = in_range("window bits", options.window_bits.unwrap_or(15), 8..=15)?;
        let charge = context.reserve(INFLATE_BYTES + options.dictionary.len())?;
        let mut stream = match options.format {
            Format::Deflate => Inflate::new(false, window_bits),
            Format::Gzip => Inflate::new(true, window_bits + GZIP_WINDOW_BITS),
            _ => Inflate::new(true, window_bits),
        };
        if options.format == Format::Deflate && !options.dictionary.is_empty() {
            stream
                .set_dictionary(&options.dictionary)
                .map_err(|error| Error::Invalid(error.as_str().into()))?;
        }
        Ok(Self { stream, dictionary: options.dictionary, _charge: charge })
    }
}

impl Engine for Decompressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], _flush: Flush) -> Result<Progress> {
        let read = self.stream.total_in();
        let written = self.stream.total_out();
        let mut result = self.stream.decompress(input, output, InflateFlush::NoFlush);
        if let Err(InflateError::NeedDict { .. }) = result {
            // These two messages are those of Node.js.
            if self.dictionary.is_empty() {
                return Err(Error::Dictionary("Missing dictionary".into()));
            }
            self.stream
                .set_dictionary(&self.dictionary)
                .map_err(|_| Error::Dictionary("Bad dictionary".into()))?;
            let header_bytes = (self.stream.total_in() - read) as usize;
            result = self.stream.decompress(&input[header_bytes..], output, InflateFlush::NoFlush);
        }

        let status = result
            .map_err(|error| Error::Corrupt(self.stream.error_message().unwrap_or(error.as_str()).into()))?;
        Ok(Progress {
            consumed: (self.stream.total_in() - read) as usize,
            produced: (self.stream.total_out() - written) as usize,
            is_finished: status == Status::StreamEnd,
        })
    }
}

fn invalid(error: DeflateError) -> Error {
    Error::Invalid(error.as_str().into())
}
