//! The seats and queues of one priority level.
//!
//! Flows are shuffle-sharded: each is dealt a hand of queues and joins the shortest. Queues are served
//! round-robin, so a heavy flow mostly delays itself.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::server::flow_control::plan::Queuing;

/// Caps the configured hand size, to bound the cost of picking a queue.
const HAND_MAX: u64 = 32;

/// The runtime state of a priority level.
#[derive(Default)]
pub(super) struct PriorityLevelQueue(Mutex<State>);

struct State {
    seats: usize,
    queuing: Queuing,
    in_use: usize,
    /// Waiters by queue index. Empty queues are removed.
    waiting: BTreeMap<u64, VecDeque<oneshot::Sender<Seat>>>,
    /// The queue that was served last.
    last: u64,
}

impl Default for State {
    fn default() -> Self {
        let queuing = Queuing { queues: 0, hand_size: 1, length_max: 0 };
        Self { seats: 0, queuing, in_use: 0, waiting: BTreeMap::new(), last: 0 }
    }
}

/// Held while a request executes; dropping it dispatches the next one.
pub(crate) struct Seat(Arc<PriorityLevelQueue>);

/// The result of requesting a seat.
pub(super) enum SeatOrWait {
    /// The request can execute now.
    Seat(Seat),
    /// The request is queued, and will receive its seat here.
    Wait(oneshot::Receiver<Seat>),
}

/// No seat is free, and the request cannot be queued.
#[derive(Debug)]
pub(super) struct QueueFull;

impl PriorityLevelQueue {
    /// Changes the limits. Added seats are filled when an occupied one is released.
    pub(super) fn set_limits(&self, seats: usize, queuing: Queuing) {
        let mut state = self.0.lock();
        state.seats = seats;
        state.queuing = queuing;
    }

    /// Gives a request of `flow` a seat, or queues it.
    ///
    /// # Errors
    /// [`QueueFull`] if its queues are full or the level has none.
    pub(super) fn request_seat(self: &Arc<Self>, flow: u64) -> Result<SeatOrWait, QueueFull> {
        let mut state = self.0.lock();
        if state.in_use < state.seats && state.waiting.is_empty() {
            state.in_use += 1;
            return Ok(SeatOrWait::Seat(Seat(self.clone())));
        }
        // With no request executing, nothing would ever dispatch a waiter.
        let queue = state.shortest_queue(flow).filter(|_| state.in_use > 0).ok_or(QueueFull)?;
        let length_max = state.queuing.length_max;
        let waiting = state.waiting.entry(queue).or_default();
        if waiting.len() >= length_max {
            waiting.retain(|waiter| !waiter.is_closed());
        }
        if waiting.len() >= length_max {
            if waiting.is_empty() {
                state.waiting.remove(&queue);
            }
            return Err(QueueFull);
        }
        let (waiter, wait) = oneshot::channel();
        waiting.push_back(waiter);
        Ok(SeatOrWait::Wait(wait))
    }
}

impl State {
    /// The shortest queue in a flow's hand.
    fn shortest_queue(&self, flow: u64) -> Option<u64> {
        let Queuing { queues, hand_size, .. } = self.queuing;
        let dealt = |card: u64| {
            // splitmix64: a flow's cards usually map to distinct queues.
            let mut n = flow.wrapping_add(card.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            n = (n ^ (n >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            n = (n ^ (n >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            (n ^ (n >> 31)).checked_rem(queues)
        };
        let length = |queue: &u64| self.waiting.get(queue).map_or(0, VecDeque::len);
        (1..=hand_size.clamp(1, HAND_MAX)).filter_map(dealt).min_by_key(length)
    }

    /// Pops the next waiter, round-robin across queues.
    fn pop_waiter(&mut self) -> Option<oneshot::Sender<Seat>> {
        loop {
            let after = self.waiting.range((Excluded(self.last), Unbounded)).next();
            let queue = *after.or_else(|| self.waiting.iter().next())?.0;
            self.last = queue;
            let waiting = self.waiting.get_mut(&queue)?;
            let waiter = waiting.pop_front();
            if waiting.is_empty() {
                self.waiting.remove(&queue);
            }
            // Skip canceled waiters.
            if let Some(waiter) = waiter.filter(|waiter| !waiter.is_closed()) {
                return Some(waiter);
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.in_use = state.in_use.saturating_sub(1);
        let mut dispatched = Vec::new();
        while state.in_use < state.seats
            && let Some(waiter) = state.pop_waiter()
        {
            state.in_use += 1;
            dispatched.push(waiter);
        }
        drop(state);
        for waiter in dispatched {
            // If the waiter was canceled, the seat is dropped and passes to the next one.
            drop(waiter.send(Self(self.0.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lane(seats: usize, queues: u64, length_max: usize) -> Arc<PriorityLevelQueue> {
        let lane = Arc::new(PriorityLevelQueue::default());
        lane.set_limits(seats, Queuing { queues, hand_size: 1, length_max });
        lane
    }

    fn seat(entry: Result<SeatOrWait, QueueFull>) -> Seat {
        match entry {
            Ok(SeatOrWait::Seat(seat)) => seat,
            _ => panic!("expected a seat"),
        }
    }

    fn wait(entry: Result<SeatOrWait, QueueFull>) -> oneshot::Receiver<Seat> {
        match entry {
            Ok(SeatOrWait::Wait(wait)) => wait,
            _ => panic!("expected to be queued"),
        }
    }

    #[test]
    fn level_without_queues_rejects_requests() {
        let lane = lane(1, 0, 0);
        let first = seat(lane.request_seat(1));
        assert!(lane.request_seat(1).is_err());
        drop(first);
        seat(lane.request_seat(1));
    }

    #[test]
    fn heavy_flow_does_not_starve_others() {
        let lane = lane(1, 1 << 40, 100);
        let first = seat(lane.request_seat(1));
        let mut greedy: Vec<_> = (0..50).map(|_| wait(lane.request_seat(1))).collect();
        let mut modest = wait(lane.request_seat(2));
        drop(first);
        let mut served = 0;
        // Release each seat at once until the light flow has been served.
        while modest.try_recv().map(drop).is_err() {
            let at = greedy.iter_mut().position(|waiter| waiter.try_recv().map(drop).is_ok());
            greedy.remove(at.unwrap());
            served += 1;
        }
        assert!(served <= 1, "{served} requests were served first");
    }

    #[test]
    fn queues_are_bounded_and_drop_canceled_requests() {
        let lane = lane(1, 1, 2);
        let first = seat(lane.request_seat(1));
        let gone = wait(lane.request_seat(1));
        let stays = wait(lane.request_seat(1));
        assert!(lane.request_seat(1).is_err());
        drop(gone);
        let mut late = wait(lane.request_seat(1));
        drop(stays);
        drop(first);
        let seat = late.try_recv().unwrap();
        assert_eq!(lane.0.lock().in_use, 1);
        drop(seat);
        let state = lane.0.lock();
        assert!(state.in_use == 0 && state.waiting.is_empty());
    }

    #[test]
    fn adding_seats_admits_more_requests() {
        let lane = lane(1, 1, 9);
        let first = seat(lane.request_seat(1));
        let mut waiting: Vec<_> = (0..3).map(|_| wait(lane.request_seat(1))).collect();
        lane.set_limits(2, Queuing { queues: 1, hand_size: 1, length_max: 9 });
        drop(first);
        let seats: Vec<Seat> = waiting.iter_mut().filter_map(|waiter| waiter.try_recv().ok()).collect();
        assert_eq!(seats.len(), 2);
    }
}
