//! `poll_oneoff`: waits for the first of several timeouts or descriptors to become ready.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use tokio::io::Interest;
use tokio::time::Instant;
use wasmtime_wasi::p2::Pollable as _;

use super::abi::{Errno, Version};
use super::descriptors::{Descriptor, Descriptors};
use super::io::blocking;
use super::process::{MONOTONIC, REALTIME, now};
use super::{Call, Result};

/// Maximum subscriptions per call; more fail with `EINVAL`.
const SUBSCRIPTIONS_MAX: u32 = 32_768;
/// Bytes of an event.
const EVENT_BYTES: u32 = 32;
/// `subclockflags`: the timeout is an absolute time.
const ABSTIME: u16 = 1;
/// `eventrwflags`: no more data will arrive.
const HANGUP: u16 = 1;

/// `eventtype`.
const CLOCK: u8 = 0;
const FD_READ: u8 = 1;
const FD_WRITE: u8 = 2;

/// A decoded `subscription`.
struct Subscription {
    userdata: u64,
    event: Event,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Deadline(Instant),
    Readable(u32),
    Writable(u32),
}

type Waiting<'a> = (Event, Pin<Box<dyn Future<Output = ()> + Send + 'a>>);

pub(super) async fn poll_oneoff(
    call: &mut Call<'_>,
    subscriptions: u32,
    events: u32,
    count: u32,
    event_count: u32,
) -> Result<()> {
    if count == 0 || count > SUBSCRIPTIONS_MAX {
        return Err(Errno::Inval.into());
    }
    // Check the bounds of both arrays before waiting.
    call.memory.get(events, count * EVENT_BYTES)?;
    let subscriptions = read_subscriptions(call, subscriptions, count)?;
    let subscribed: BTreeSet<Event> = subscriptions.iter().map(|one| one.event).collect();
    let ready = wait(&mut call.guest.state().descriptors, &subscribed).await?;
    let mut offset = events;
    for subscription in subscriptions.iter().filter(|one| ready.contains(&one.event)) {
        let (kind, bytes, flags) = match subscription.event {
            Event::Deadline(_) => (CLOCK, 0, 0),
            Event::Readable(fd) => (FD_READ, 1, if is_at_eof(call, fd).await? { HANGUP } else { 0 }),
            Event::Writable(_) => (FD_WRITE, 1, 0),
        };
        let mut event = [0; EVENT_BYTES as usize];
        event[..8].copy_from_slice(&subscription.userdata.to_le_bytes());
        event[10] = kind;
        event[16..24].copy_from_slice(&u64::to_le_bytes(bytes));
        event[24..26].copy_from_slice(&u16::to_le_bytes(flags));
        call.memory.write(offset, &event)?;
        offset += EVENT_BYTES;
    }
    call.memory.write_u32(event_count, (offset - events) / EVENT_BYTES)
}

fn read_subscriptions(call: &mut Call<'_>, offset: u32, count: u32) -> Result<Vec<Subscription>> {
    // In preview 0, clock subscriptions have an extra identifier field.
    let (size, clock_offset) = match call.version {
        Version::Preview0 => (56, 24),
        Version::Preview1 => (48, 16),
    };
    let bytes = call.memory.get(offset, count * size)?.to_vec();
    let mono = now(call, MONOTONIC)?;
    let real = now(call, REALTIME)?;
    let started_at = Instant::now();
    let subscription = |one: &[u8]| {
        let u64_at = |offset: usize| {
            one[offset..offset + 8].iter().rev().fold(0, |all, byte| all << 8 | u64::from(*byte))
        };
        let u32_at = |offset: usize| u64_at(offset) as u32;
        let event = match one[8] {
            CLOCK => {
                let clock = u32_at(clock_offset);
                let time = u64_at(clock_offset + 8);
                let is_absolute = u32_at(clock_offset + 24) as u16 & ABSTIME != 0;
                let from_now = match (clock, is_absolute) {
                    (REALTIME | MONOTONIC, false) => time,
                    (REALTIME, true) => time.saturating_sub(real),
                    (MONOTONIC, true) => time.saturating_sub(mono),
                    _ => return Err(Errno::Inval.into()),
                };
                // Clamp unreachably distant deadlines.
                let far = started_at + Duration::from_secs(u32::MAX.into());
                Event::Deadline(
                    started_at.checked_add(Duration::from_nanos(from_now)).unwrap_or(far).min(far),
                )
            }
            FD_READ => Event::Readable(u32_at(16)),
            FD_WRITE => Event::Writable(u32_at(16)),
            _ => return Err(Errno::Inval.into()),
        };
        Ok(Subscription { userdata: u64_at(0), event })
    };
    bytes.chunks_exact(size as usize).map(subscription).collect()
}

/// Waits until at least one event is ready, and returns all that are.
async fn wait(descriptors: &mut Descriptors, subscribed: &BTreeSet<Event>) -> Result<BTreeSet<Event>> {
    let mut ready = BTreeSet::new();
    let mut waiting: Vec<Waiting<'_>> = Vec::new();
    let open_fds: BTreeSet<u32> = descriptors.iter_mut().map(|(fd, _)| fd).collect();
    for event in subscribed {
        match event {
            // Tokio would round the deadline up to the next millisecond.
            Event::Deadline(time) if *time <= Instant::now() => ready.extend([*event]),
            Event::Deadline(time) => waiting.push((*event, Box::pin(tokio::time::sleep_until(*time)))),
            Event::Readable(fd) | Event::Writable(fd) if !open_fds.contains(fd) => {
                return Err(Errno::Badf.into());
            }
            Event::Readable(_) | Event::Writable(_) => {}
        }
    }
    for (fd, descriptor) in descriptors.iter_mut() {
        let read = Event::Readable(fd);
        let write = Event::Writable(fd);
        let reads = subscribed.contains(&read);
        let writes = subscribed.contains(&write);
        match descriptor {
            _ if !reads && !writes => {}
            Descriptor::Input { stream, .. } if !writes => waiting.push((read, stream.ready())),
            Descriptor::Output { stream, .. } if !reads => waiting.push((write, stream.ready())),
            Descriptor::Listening(socket) if !writes => waiting.push((read, Box::pin(socket.ready()))),
            Descriptor::Connection(connection) => {
                let (reader, writer) = connection.halves();
                if reads {
                    waiting.push((read, reader.ready()));
                }
                if writes {
                    waiting.push((write, writer.ready()));
                }
            }
            Descriptor::Connecting(attempt) if !reads => waiting.push((write, Box::pin(attempt))),
            Descriptor::Datagrams(socket) => {
                // Sending never waits.
                ready.extend(writes.then_some(write));
                if reads {
                    waiting.push((read, Box::pin(socket.ready())));
                }
            }
            Descriptor::Termination(stop) if !writes => waiting.push((read, Box::pin(stop.ready()))),
            Descriptor::Process(child) if !writes => waiting.push((read, child.ready())),
            Descriptor::File(file) => {
                let both = [(read, Interest::READABLE), (write, Interest::WRITABLE)];
                for (event, interest) in both.into_iter().filter(|(event, _)| subscribed.contains(event)) {
                    match file.open.host_device() {
                        Some(device) => waiting.push((event, Box::pin(device.ready(interest)))),
                        None => ready.extend([event]),
                    }
                }
            }
            _ => return Err(Errno::Badf.into()),
        }
    }
    poll_fn(|cx| {
        waiting.retain_mut(|(event, future)| {
            let is_ready = future.as_mut().poll(cx).is_ready();
            if is_ready {
                ready.insert(*event);
            }
            !is_ready
        });
        if ready.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    })
    .await;
    Ok(ready)
}

/// Whether `fd` is a file positioned at EOF.
async fn is_at_eof(call: &mut Call<'_>, fd: u32) -> Result<bool> {
    let Descriptor::File(file) = call.descriptors().get(fd)? else { return Ok(false) };
    let open = file.open.clone();
    let position = file.position;
    Ok(open.host_device().is_none() && blocking(move || open.stat()).await?.size <= position)
}
