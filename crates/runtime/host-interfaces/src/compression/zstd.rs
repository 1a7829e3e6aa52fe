//! Zstandard. The library allocates during a call, so a stream's charge is corrected after each one.
//!
//! A compressor clears its tables at once, so their largest size is reserved first. A decompressor touches no more of a
//! new window than one block and one call's output.

use coracle_util::budget::Reservation;
use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer};

use super::wit::{Error, Flush, Options};
use super::{Engine, Progress, Result, in_range, out_of_memory};
use crate::Context;

/// Higher levels are rejected. They need up to 800 MiB, and the `zstd` command requires `--ultra` for them.
const LEVEL_MAX: i32 = 19;
/// A window of 128 MiB, which is the library's default limit. Frames that need more fail.
const WINDOW_BITS_MAX: u8 = 27;

pub(super) fn open(context: &Context, options: &Options) -> Result<Box<dyn Engine>> {
    if options.is_compressing {
        Ok(Box::new(Compressor::open(context, options)?))
    } else {
        Ok(Box::new(Decompressor::open(context, options)?))
    }
}

struct Compressor {
    stream: CCtx<'static>,
    charge: Reservation,
}

impl Compressor {
    fn open(context: &Context, options: &Options) -> Result<Self> {
        let level = in_range("level", options.level.unwrap_or(3), zstd_safe::min_c_level()..=LEVEL_MAX)?;
        if options.window_bits.is_some() {
            return Err(Error::Unsupported(
                "the level determines the window for Zstandard compression".into(),
            ));
        }
        let mebibytes: usize = match level {
            ..=3 => 4,
            4..=9 => 16,
            _ => 96,
        };
        // A dictionary has tables of its own.
        let copies = if options.dictionary.is_empty() { 1 } else { 2 };
        let charge = context.reserve(copies * (mebibytes << 20))?;

        let mut stream = CCtx::try_create().ok_or_else(out_of_memory)?;
        stream.set_parameter(CParameter::CompressionLevel(level)).map_err(invalid)?;
        stream.set_parameter(CParameter::ChecksumFlag(options.has_checksum)).map_err(invalid)?;
        stream.set_pledged_src_size(options.input_size).map_err(invalid)?;
        stream.load_dictionary(&options.dictionary).map_err(invalid)?;
        Ok(Self { stream, charge })
    }
}

impl Engine for Compressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], flush: Flush) -> Result<Progress> {
        let directive = match flush {
            Flush::None => ZSTD_EndDirective::ZSTD_e_continue,
            Flush::Finish => ZSTD_EndDirective::ZSTD_e_end,
            _ => ZSTD_EndDirective::ZSTD_e_flush,
        };
        let mut input = InBuffer::around(input);
        let mut output = OutBuffer::around(output);
        let remaining = self.stream.compress_stream2(&mut output, &mut input, directive).map_err(invalid)?;
        self.charge.resize(self.stream.sizeof() as u64)?;
        let is_finished = flush == Flush::Finish && remaining == 0;
        Ok(Progress { consumed: input.pos(), produced: output.pos(), is_finished })
    }
}

struct Decompressor {
    stream: DCtx<'static>,
    charge: Reservation,
}

impl Decompressor {
    fn open(context: &Context, options: &Options) -> Result<Self> {
        let window_bits = options.window_bits.unwrap_or(WINDOW_BITS_MAX).min(WINDOW_BITS_MAX);
        let mut stream = DCtx::try_create().ok_or_else(out_of_memory)?;
        stream.set_parameter(DParameter::WindowLogMax(window_bits.into())).map_err(invalid)?;
        stream.load_dictionary(&options.dictionary).map_err(invalid)?;
        let charge = context.reserve(stream.sizeof())?;
        Ok(Self { stream, charge })
    }
}

impl Engine for Decompressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], _flush: Flush) -> Result<Progress> {
        let mut input = InBuffer::around(input);
        let mut output = OutBuffer::around(output);
        let remaining = self
            .stream
            .decompress_stream(&mut output, &mut input)
            .map_err(|code| Error::Corrupt(zstd_safe::get_error_name(code).into()))?;
        self.charge.resize(self.stream.sizeof() as u64)?;
        Ok(Progress { consumed: input.pos(), produced: output.pos(), is_finished: remaining == 0 })
    }
}

fn invalid(code: usize) -> Error {
    Error::Invalid(zstd_safe::get_error_name(code).into())
}
