//! Brotli. Its memory ranges from kilobytes to over 100 MiB, and grows with the input, so each allocation is charged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use brotli::enc::BrotliAlloc;
use brotli::enc::encode::{BrotliEncoderOperation, BrotliEncoderParameter, BrotliEncoderStateStruct};
use brotli::{Allocator, BrotliDecompressStream, BrotliResult, BrotliState, SliceWrapper, SliceWrapperMut};
use coracle_util::budget::{Budget, Reservation, Resource};

use super::wit::{Error, Flush, Options};
use super::{Engine, Progress, Result, in_range, out_of_memory};
use crate::Context;

pub(super) fn open(context: &Context, options: &Options) -> Result<Box<dyn Engine>> {
    if !options.dictionary.is_empty() {
        return Err(Error::Unsupported("Brotli dictionaries are not supported".into()));
    }
    let allocator = Charging { budget: context.budget().clone(), has_failed: Arc::default() };
    if !options.is_compressing {
        let charge = context.reserve(size_of::<Decompressor>())?;
        // Unlike `new`, this rejects windows above the 16 MiB of RFC 7932.
        let state = BrotliState::new_strict(allocator.clone(), allocator.clone(), allocator.clone());
        return Ok(Box::new(Decompressor { state, allocator, _charge: charge }));
    }

    let quality = in_range("quality", options.level.unwrap_or(11), 0..=11)?;
    let window_bits = in_range("window bits", options.window_bits.unwrap_or(22), 10..=24)?;
    let mode = in_range("mode", options.strategy.unwrap_or(0), 0..=2)?;
    let size_hint = u32::try_from(options.input_size.unwrap_or(0)).unwrap_or(u32::MAX);

    let charge = context.reserve(size_of::<Compressor>())?;
    let mut state = BrotliEncoderStateStruct::new(allocator.clone());
    state.set_parameter(BrotliEncoderParameter::BROTLI_PARAM_QUALITY, quality as u32);
    state.set_parameter(BrotliEncoderParameter::BROTLI_PARAM_LGWIN, window_bits.into());
    state.set_parameter(BrotliEncoderParameter::BROTLI_PARAM_MODE, mode.into());
    state.set_parameter(BrotliEncoderParameter::BROTLI_PARAM_SIZE_HINT, size_hint);
    Ok(Box::new(Compressor { state, allocator, _charge: charge }))
}

struct Compressor {
    state: BrotliEncoderStateStruct<Charging>,
    allocator: Charging,
    _charge: Reservation,
}

impl Engine for Compressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], flush: Flush) -> Result<Progress> {
        let operation = match flush {
            Flush::None => BrotliEncoderOperation::BROTLI_OPERATION_PROCESS,
            Flush::Finish => BrotliEncoderOperation::BROTLI_OPERATION_FINISH,
            _ => BrotliEncoderOperation::BROTLI_OPERATION_FLUSH,
        };
        let mut consumed = 0;
        let mut produced = 0;
        let has_succeeded = self.state.compress_stream(
            operation,
            &mut input.len(),
            input,
            &mut consumed,
            &mut output.len(),
            output,
            &mut produced,
            &mut None,
            &mut |_, _, _, _| (),
        );
        self.allocator.check()?;
        if !has_succeeded {
            return Err(Error::Invalid(
                "failed to compress: input followed an unfinished flush, or the end".into(),
            ));
        }
        Ok(Progress { consumed, produced, is_finished: self.state.is_finished() })
    }
}

struct Decompressor {
    state: BrotliState<Charging, Charging, Charging>,
    allocator: Charging,
    _charge: Reservation,
}

impl Engine for Decompressor {
    fn process(&mut self, input: &[u8], output: &mut [u8], _flush: Flush) -> Result<Progress> {
        let mut consumed = 0;
        let mut produced = 0;
        let result = BrotliDecompressStream(
            &mut input.len(),
            &mut consumed,
            input,
            &mut output.len(),
            &mut produced,
            output,
            &mut 0,
            &mut self.state,
        );
        self.allocator.check()?;
        if matches!(result, BrotliResult::ResultFailure) {
            return Err(Error::Corrupt(format!("failed to decompress: {:?}", self.state.error_code)));
        }
        Ok(Progress { consumed, produced, is_finished: matches!(result, BrotliResult::ResultSuccess) })
    }
}

/// Allocates within a budget. The library treats an empty allocation as a failure.
#[derive(Clone)]
struct Charging {
    budget: Budget,
    has_failed: Arc<AtomicBool>,
}

impl Charging {
    fn check(&self) -> Result<()> {
        if self.has_failed.load(Ordering::Relaxed) { Err(out_of_memory()) } else { Ok(()) }
    }
}

impl BrotliAlloc for Charging {}

impl<T: Clone + Default> Allocator<T> for Charging {
    type AllocatedMemory = Charged<T>;

    fn alloc_cell(&mut self, length: usize) -> Charged<T> {
        let bytes = length.saturating_mul(size_of::<T>());
        let Ok(charge) = self.budget.reserve(Resource::Memory, bytes as u64) else {
            self.has_failed.store(true, Ordering::Relaxed);
            return Charged::default();
        };
        Charged { items: vec![T::default(); length], _charge: Some(charge) }
    }

    fn free_cell(&mut self, _memory: Charged<T>) {}
}

#[derive(Default)]
struct Charged<T> {
    items: Vec<T>,
    _charge: Option<Reservation>,
}

impl<T> SliceWrapper<T> for Charged<T> {
    fn slice(&self) -> &[T] {
        &self.items
    }
}

impl<T> SliceWrapperMut<T> for Charged<T> {
    fn slice_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}
