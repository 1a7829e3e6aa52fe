//! Arguments, environment, clocks, randomness and exit.

use rand::Rng as _;
use wasmtime_wasi::I32Exit;
use wasmtime_wasi::p2::bindings::cli::environment::Host as _;
use wasmtime_wasi::p2::bindings::clocks::{monotonic_clock, wall_clock};

use super::abi::{Errno, nanoseconds};
use super::{Call, Failure, Result};

/// `clockid`: wall-clock time, which can jump backwards.
pub(super) const REALTIME: u32 = 0;
/// `clockid`: monotonic time.
pub(super) const MONOTONIC: u32 = 1;

/// Random bytes generated between yields; takes about a millisecond.
const RANDOM_CHUNK_BYTES: usize = 1 << 20;
/// Holds the number of preopened sockets, as in systemd socket activation.
const LISTEN_FDS: &str = "LISTEN_FDS";

fn arguments(call: &mut Call<'_>) -> Result<Vec<String>> {
    call.guest.cli().get_arguments().map_err(Failure::Trap)
}

/// The environment as `NAME=value` strings.
fn environment(call: &mut Call<'_>) -> Result<Vec<String>> {
    let all = call.guest.cli().get_environment().map_err(Failure::Trap)?;
    let listen_fds = call.guest.state().listen_fds;
    let sockets = (listen_fds > 0).then(|| format!("{LISTEN_FDS}={listen_fds}"));
    Ok(all.into_iter().map(|(name, value)| format!("{name}={value}")).chain(sockets).collect())
}

/// Writes NUL-terminated strings to `text`, and pointers to them to `list`.
fn write_strings(call: &mut Call<'_>, strings: &[String], mut list: u32, mut text: u32) -> Result<()> {
    for string in strings {
        call.memory.write_u32(list, text)?;
        call.memory.write(text, string.as_bytes())?;
        text = text.wrapping_add(string.len() as u32);
        call.memory.write(text, &[0])?;
        list = list.wrapping_add(4);
        text = text.wrapping_add(1);
    }
    Ok(())
}

fn write_sizes(call: &mut Call<'_>, strings: &[String], count: u32, bytes: u32) -> Result<()> {
    let total: usize = strings.iter().map(|text| text.len() + 1).sum();
    call.memory.write_u32(count, u32::try_from(strings.len()).map_err(|_| Errno::Overflow)?)?;
    call.memory.write_u32(bytes, u32::try_from(total).map_err(|_| Errno::Overflow)?)
}

pub(super) fn args_get(call: &mut Call<'_>, list: u32, text: u32) -> Result<()> {
    let strings = arguments(call)?;
    write_strings(call, &strings, list, text)
}

pub(super) fn args_sizes_get(call: &mut Call<'_>, count: u32, bytes: u32) -> Result<()> {
    let strings = arguments(call)?;
    write_sizes(call, &strings, count, bytes)
}

pub(super) fn environ_get(call: &mut Call<'_>, list: u32, text: u32) -> Result<()> {
    let strings = environment(call)?;
    write_strings(call, &strings, list, text)
}

pub(super) fn environ_sizes_get(call: &mut Call<'_>, count: u32, bytes: u32) -> Result<()> {
    let strings = environment(call)?;
    write_sizes(call, &strings, count, bytes)
}

pub(super) fn clock_res_get(call: &mut Call<'_>, clock: u32, resolution: u32) -> Result<()> {
    let mut clocks = call.guest.clocks();
    let nanos = match clock {
        REALTIME => nanoseconds(wall_clock::Host::resolution(&mut clocks).map_err(Failure::Trap)?),
        MONOTONIC => monotonic_clock::Host::resolution(&mut clocks).map_err(Failure::Trap)?,
        // CPU-time clocks are not supported.
        2 | 3 => return Err(Errno::Badf.into()),
        _ => return Err(Errno::Inval.into()),
    };
    call.memory.write_u64(resolution, nanos)
}

pub(super) fn clock_time_get(call: &mut Call<'_>, clock: u32, _precision: u64, time: u32) -> Result<()> {
    let now = now(call, clock)?;
    call.memory.write_u64(time, now)
}

/// The time of a clock, in nanoseconds.
pub(super) fn now(call: &mut Call<'_>, clock: u32) -> Result<u64> {
    let mut clocks = call.guest.clocks();
    match clock {
        REALTIME => Ok(nanoseconds(wall_clock::Host::now(&mut clocks).map_err(Failure::Trap)?)),
        MONOTONIC => monotonic_clock::Host::now(&mut clocks).map_err(Failure::Trap),
        2 | 3 => Err(Errno::Badf.into()),
        _ => Err(Errno::Inval.into()),
    }
}

pub(super) async fn random_get(call: &mut Call<'_>, buffer: u32, length: u32) -> Result<()> {
    for part in call.memory.get_mut(buffer, length)?.chunks_mut(RANDOM_CHUNK_BYTES) {
        rand::rng().fill_bytes(part);
        // Yield, so that filling a large buffer does not starve other guests.
        if part.len() == RANDOM_CHUNK_BYTES {
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Exits the module. Only the low eight bits of the code are kept, as with `waitpid`.
pub(super) fn proc_exit(code: u32) -> wasmtime::Result<()> {
    Err(wasmtime::Error::from(I32Exit((code & 0xff) as i32)))
}

pub(super) fn proc_raise(_: &mut Call<'_>, _signal: u32) -> Result<()> {
    Err(Errno::Notsup.into())
}

/// Lets other guests of the same thread run.
pub(super) async fn sched_yield(_: &mut Call<'_>) -> Result<()> {
    tokio::task::yield_now().await;
    Ok(())
}
