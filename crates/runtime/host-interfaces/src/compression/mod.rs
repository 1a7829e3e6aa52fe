//! `coracle:compression`: zlib's formats, Brotli and Zstandard for the interpreters, through buffers.
//!
//! The guest limits the output of each call, so the host never holds more than a codec's state, which is charged to the
//! container. Decompression runs on the guest's thread, and compression of all but short inputs on a blocking thread.

mod brotli;
#[cfg(test)]
mod tests;
mod zlib;
mod zstd;

use coracle_util::budget::Exhausted;
use wasmtime::component::{Linker, Resource, ResourceTableError};

use self::wit::{Error, Flush, Format, Options, Step};
use crate::context::HasView;
use crate::{CapabilitiesView, Context, View};

/// The most input and output of one call. Larger calls fail.
const STEP_BYTES_MAX: usize = 64 << 10;
/// Up to this size, zlib is about as fast as a switch to a blocking thread.
const INLINE_BYTES_MAX: usize = 4 << 10;
/// Larger dictionaries are rejected. Those that Zstandard trains have about 100 KiB.
const DICTIONARY_BYTES_MAX: usize = 1 << 20;

mod wit {
    pub(super) use self::coracle::compression::codecs::*;

    wasmtime::component::bindgen!({
        path: "wit/coracle-compression-0.1.0.wit",
        world: "imports",
        imports: { default: async },
        with: { "coracle:compression/codecs.codec": super::Codec },
    });
}

type Result<T> = std::result::Result<T, Error>;

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    wit::add_to_linker::<T, HasView>(linker, T::capabilities)
}

/// One stream.
pub struct Codec {
    /// Absent during a call, and after an error.
    engine: Option<Box<dyn Engine>>,
    format: Format,
    is_compressing: bool,
}

/// A library's state, which owns its memory reservation.
trait Engine: Send {
    fn process(&mut self, input: &[u8], output: &mut [u8], flush: Flush) -> Result<Progress>;

    fn set_level(&mut self, _level: i32) -> Result<()> {
        Err(Error::Unsupported("only zlib compression can change its level".into()))
    }
}

struct Progress {
    consumed: usize,
    produced: usize,
    is_finished: bool,
}

impl wit::Host for View<'_> {
    async fn crc32(&mut self, checksum: u32, data: Vec<u8>) -> Result<u32> {
        check_size("input", data.len(), STEP_BYTES_MAX)?;
        Ok(zlib_rs::crc32::crc32(checksum, &data))
    }
}

impl wit::HostCodec for View<'_> {
    async fn open(&mut self, options: Options) -> Result<Resource<Codec>> {
        Ok(self.table.push(Codec::open(self.context, options)?)?)
    }

    async fn process(
        &mut self,
        codec: Resource<Codec>,
        input: Vec<u8>,
        flush: Flush,
        output_max: u32,
    ) -> Result<Step> {
        self.table.get_mut(&codec)?.process(self.context, input, flush, output_max as usize).await
    }

    async fn set_level(&mut self, codec: Resource<Codec>, level: i32) -> Result<()> {
        self.table.get_mut(&codec)?.engine.as_mut().ok_or_else(failed)?.set_level(level)
    }

    async fn drop(&mut self, codec: Resource<Codec>) -> wasmtime::Result<()> {
        self.table.delete(codec)?;
        Ok(())
    }
}

impl Codec {
    fn open(context: &Context, options: Options) -> Result<Self> {
        check_size("dictionary", options.dictionary.len(), DICTIONARY_BYTES_MAX)?;
        let Options { format, is_compressing, .. } = options;
        let engine = match format {
            Format::Deflate | Format::Zlib | Format::Gzip => zlib::open(context, options)?,
            Format::Brotli => brotli::open(context, &options)?,
            Format::Zstd => zstd::open(context, &options)?,
        };
        Ok(Self { engine: Some(engine), format, is_compressing })
    }

    async fn process(
        &mut self,
        context: &Context,
        input: Vec<u8>,
        flush: Flush,
        output_max: usize,
    ) -> Result<Step> {
        let mut engine = self.engine.take().ok_or_else(failed)?;
        check_size("input", input.len(), STEP_BYTES_MAX)?;
        check_size("output", output_max, STEP_BYTES_MAX)?;

        // These two buffer their input, so even an empty call can compress megabytes.
        let is_slow = self.is_compressing && matches!(self.format, Format::Brotli | Format::Zstd);
        let is_inline = !self.is_compressing || (!is_slow && input.len() <= INLINE_BYTES_MAX);
        let buffers = context.reserve(input.len() + output_max)?;
        let permit = if is_slow { context.admit_slow_job().await } else { None };
        let job = move || {
            let _held = (buffers, permit);
            let mut output = vec![0; output_max];
            let Progress { consumed, produced, is_finished } = engine.process(&input, &mut output, flush)?;
            output.truncate(produced);
            Ok::<_, Error>((engine, Step { consumed: consumed as u32, output, is_finished }))
        };

        let (engine, step) = if is_inline {
            job()?
        } else {
            context.container.blocking(job).await.map_err(|error| Error::Limit(error.to_string()))??
        };
        self.engine = Some(engine);
        Ok(step)
    }
}

fn check_size(name: &str, bytes: usize, max: usize) -> Result<()> {
    if bytes > max {
        return Err(Error::Limit(format!("the {name} has {bytes} bytes, which exceeds the limit of {max}")));
    }
    Ok(())
}

fn in_range<T: PartialOrd + std::fmt::Display>(
    name: &str,
    value: T,
    range: std::ops::RangeInclusive<T>,
) -> Result<T> {
    if !range.contains(&value) {
        return Err(Error::Invalid(format!(
            "invalid {name} {value}: expected {} to {}",
            range.start(),
            range.end()
        )));
    }
    Ok(value)
}

fn failed() -> Error {
    Error::Invalid("the stream has already failed".into())
}

fn out_of_memory() -> Error {
    Error::Limit("failed to allocate memory for compression: the memory limit was reached".into())
}

impl From<Exhausted> for Error {
    fn from(_: Exhausted) -> Self {
        out_of_memory()
    }
}

impl From<ResourceTableError> for Error {
    fn from(error: ResourceTableError) -> Self {
        Self::Limit(error.to_string())
    }
}
