//! Round trips and limits. The JavaScript tests compare results with those of Node.js.

use std::sync::Arc;

use coracle_util::budget::Resource;

use super::*;
use crate::testing::FakeContainer;

const FORMATS: [Format; 5] = [Format::Deflate, Format::Zlib, Format::Gzip, Format::Brotli, Format::Zstd];

fn context(memory_limit: u64) -> Arc<Context> {
    let context = Context::new(FakeContainer::new(""));
    context.budget().set_limit(Resource::Memory, Some(memory_limit));
    context
}

fn options(format: Format, is_compressing: bool) -> Options {
    Options {
        format,
        is_compressing,
        level: Some(3),
        window_bits: None,
        memory_level: None,
        strategy: None,
        input_size: None,
        has_checksum: false,
        dictionary: Vec::new(),
    }
}

fn text(lines: usize) -> Vec<u8> {
    (0..lines).flat_map(|line| format!("line {}\n", line * line).into_bytes()).collect()
}

/// Processes a whole stream, 1,000 bytes at a time.
async fn run(context: &Context, options: Options, mut input: &[u8]) -> Result<Vec<u8>> {
    let mut codec = Codec::open(context, options)?;
    let mut output = Vec::new();
    loop {
        let part = &input[..input.len().min(1000)];
        let flush = if part.len() == input.len() { Flush::Finish } else { Flush::None };
        let step = codec.process(context, part.to_vec(), flush, 1000).await?;
        assert!(step.output.len() <= 1000);
        assert!(step.is_finished || step.consumed > 0 || !step.output.is_empty(), "no progress");
        input = &input[step.consumed as usize..];
        output.extend(step.output);
        if step.is_finished {
            return Ok(output);
        }
    }
}

#[tokio::test]
async fn streams_round_trip_and_reject_corrupt_data() {
    let context = context(64 << 20);
    let text = text(2000);
    for format in FORMATS {
        let compressed = run(&context, options(format, true), &text).await.unwrap();
        assert!(compressed.len() < text.len() / 2, "{format:?}");
        assert_eq!(run(&context, options(format, false), &compressed).await.unwrap(), text, "{format:?}");
        let result = run(&context, options(format, false), &[0xff; 100]).await;
        assert!(matches!(result, Err(Error::Corrupt(_))), "{format:?}: {result:?}");
    }
    assert_eq!(context.budget().used(Resource::Memory), 0);
}

// Threat model: Cryptography and compression
#[tokio::test]
async fn compression_is_bounded() {
    let text = text(300);
    for format in FORMATS {
        let roomy = context(64 << 20);
        let compressed = run(&roomy, options(format, true), &text).await.unwrap();
        for (is_compressing, input) in [(true, &text), (false, &compressed)] {
            let result = run(&context(8 << 10), options(format, is_compressing), input).await;
            assert!(matches!(result, Err(Error::Limit(_))), "{format:?} {is_compressing}");
        }
        for (input_bytes, output_max) in [(STEP_BYTES_MAX + 1, 1), (1, STEP_BYTES_MAX + 1)] {
            let mut codec = Codec::open(&roomy, options(format, true)).unwrap();
            let result = codec.process(&roomy, vec![0; input_bytes], Flush::None, output_max).await;
            assert!(matches!(result, Err(Error::Limit(_))), "{format:?}");
        }
        for invalid in [
            Options { level: Some(20), ..options(format, true) },
            Options { window_bits: Some(250), ..options(format, true) },
            Options { dictionary: vec![0; DICTIONARY_BYTES_MAX + 1], ..options(format, false) },
        ] {
            assert!(Codec::open(&roomy, invalid).is_err(), "{format:?}");
        }
    }
}

/// A panic on a blocking thread would be reported as a canceled operation.
// Threat model: Cryptography and compression
#[tokio::test]
async fn brotli_reports_each_failed_allocation() {
    let text = text(100);
    for level in [0, 1, 4, 9, 11] {
        let options = Options { level: Some(level), window_bits: Some(16), ..options(Format::Brotli, true) };
        let mut limit = 4 << 10;
        while let Err(error) = run(&context(limit), options.clone(), &text).await {
            assert_eq!(format!("{error:?}"), format!("{:?}", out_of_memory()), "{level} {limit}");
            limit += limit / 4;
        }
    }
}

// Threat model: Cryptography and compression
#[tokio::test]
async fn decompression_charges_the_window_that_the_data_requests() {
    // The header of a Zstandard frame with a window of 64 MiB, and that of its first block.
    let frame = [0x28, 0xb5, 0x2f, 0xfd, 0, 16 << 3, 0, 0, 0];
    let result = run(&context(32 << 20), options(Format::Zstd, false), &frame).await;
    assert!(matches!(result, Err(Error::Limit(_))), "{result:?}");
}
