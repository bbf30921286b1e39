//! Anti-replay window for one sender's packet counters, based on RFC 6479.
//!
//! In a large mesh, most senders send only a few packets a minute to each peer, and a bitmap for
//! each would dominate its memory. A window therefore starts as a short list and becomes a bitmap
//! when needed. Both forms behave identically.
//!
//! The bitmap is a ring of words, so advancing it clears words without shifting. One word always
//! extends beyond the newest counter, so the guaranteed window is one word shorter than the ring.

/// Size of the bitmap, in 64-bit words. It takes 1 KiB for each busy sender.
const WORDS: usize = 128;
/// Number of counters tracked below the newest. Older counters are treated as replays. At 100,000
/// packets per second, this tolerates 80 ms of reordering.
pub(crate) const REPLAY_WINDOW: u64 = (WORDS as u64 - 1) * 64;
/// Capacity of the list, chosen so that the list and its floor fill one cache line.
const LIST_CAPACITY: usize = 14;
/// Marks an empty slot in the list.
const NONE: u32 = u32::MAX;

/// The packet counters seen from one sender.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayWindow {
    /// One above the greatest counter seen.
    top: u64,
    seen: Seen,
}

#[derive(Clone, Debug, Default)]
enum Seen {
    /// Every counter below `top` counts as seen. This is the state of a new or idle window.
    #[default]
    All,
    List(Box<CounterList>),
    Bitmap(Box<[u64; WORDS]>),
}

#[derive(Clone, Copy, Debug)]
struct CounterList {
    /// Every counter below this one counts as seen.
    floor: u64,
    /// The other seen counters, as offsets from `floor`.
    offsets: [u32; LIST_CAPACITY],
}

impl CounterList {
    fn contains(&self, counter: u64) -> bool {
        self.offsets.iter().any(|&above| above != NONE && self.floor + u64::from(above) == counter)
    }

    /// Adds a counter, or returns `false` if it is too far above the floor or the list is full.
    /// Reuses the slots of counters that have left the window ending at `top`.
    fn insert(&mut self, counter: u64, top: u64) -> bool {
        let free = |&offset: &u32| {
            offset == NONE || top - (self.floor + u64::from(offset)) > REPLAY_WINDOW
        };
        let offset = u32::try_from(counter - self.floor).ok().filter(|&above| above != NONE);
        let (Some(offset), Some(slot)) = (offset, self.offsets.iter().position(free)) else {
            return false;
        };
        self.offsets[slot] = offset;
        true
    }
}

const fn word_of(counter: u64) -> usize {
    (counter / 64 % WORDS as u64) as usize
}

impl ReplayWindow {
    /// Creates a window in which every counter up to `counter` has been seen.
    #[must_use]
    pub(crate) const fn after(counter: u64) -> Self {
        Self { top: counter.saturating_add(1), seen: Seen::All }
    }

    /// Returns `true` if `counter` has not been seen. `u64::MAX` is never new.
    #[must_use]
    pub(crate) fn is_new(&self, counter: u64) -> bool {
        if counter >= self.top {
            return counter != u64::MAX;
        }
        if self.top - counter > REPLAY_WINDOW {
            return false;
        }
        match &self.seen {
            Seen::All => false,
            Seen::List(list) => counter >= list.floor && !list.contains(counter),
            Seen::Bitmap(bits) => bits[word_of(counter)] & 1 << (counter % 64) == 0,
        }
    }

    /// Marks `counter` as seen. It must have passed [`is_new`](Self::is_new).
    pub(crate) fn mark(&mut self, counter: u64) {
        let top = self.top.max(counter + 1);
        if matches!(self.seen, Seen::All) {
            self.seen = Seen::List(Box::new(CounterList {
                floor: self.top,
                offsets: [NONE; LIST_CAPACITY],
            }));
        }
        if let Seen::List(list) = &mut self.seen
            && !list.insert(counter, top)
        {
            let list = **list;
            self.convert_to_bitmap(list);
        }
        self.mark_bit(counter);
        self.top = top;
    }

    /// Converts the list into a bitmap.
    fn convert_to_bitmap(&mut self, CounterList { floor, mut offsets }: CounterList) {
        let mut bits = Box::new([u64::MAX; WORDS]);
        bits[word_of(floor)] = (1 << (floor % 64)) - 1;
        (self.top, self.seen) = (floor, Seen::Bitmap(bits));
        offsets.sort_unstable();
        for offset in offsets.into_iter().filter(|&above| above != NONE) {
            self.mark_bit(floor + u64::from(offset));
        }
    }

    /// Marks a counter in the bitmap, if there is one.
    fn mark_bit(&mut self, counter: u64) {
        let Seen::Bitmap(bits) = &mut self.seen else { return };
        if counter >= self.top {
            let (first, last) = (self.top.div_ceil(64), counter / 64);
            if last >= first + WORDS as u64 {
                bits.fill(0);
            } else {
                (first..=last).for_each(|word| bits[word_of(word * 64)] = 0);
            }
            self.top = counter + 1;
        }
        bits[word_of(counter)] |= 1 << (counter % 64);
    }

    /// Returns the size of the list or bitmap, in bytes.
    #[must_use]
    pub(crate) const fn bytes(&self) -> usize {
        match &self.seen {
            Seen::All => 0,
            Seen::List(_) => size_of::<CounterList>(),
            Seen::Bitmap(_) => WORDS * 8,
        }
    }

    /// Frees the list or bitmap. All counters below the newest then count as seen.
    pub(crate) fn shrink(&mut self) {
        self.seen = Seen::All;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn counter_is_accepted_only_once() {
        let mut window = ReplayWindow::default();
        for counter in [0, 1, 5, 3, 64, 63, 9_000, 8_999] {
            assert!(window.is_new(counter), "{counter}");
            window.mark(counter);
            assert!(!window.is_new(counter), "{counter}");
        }
    }

    #[test]
    fn window_boundaries_are_exact() {
        for newest in [
            REPLAY_WINDOW,
            REPLAY_WINDOW + 63,
            REPLAY_WINDOW + 64,
            REPLAY_WINDOW + 65,
            1 << 40,
            u64::MAX - 1,
        ] {
            let mut window = ReplayWindow::default();
            window.mark(newest);
            let oldest = newest + 1 - REPLAY_WINDOW;
            assert!(window.is_new(oldest), "oldest counter must be new for {newest}");
            assert!(
                oldest == 0 || !window.is_new(oldest - 1),
                "counter below the window must be rejected for {newest}"
            );
            window.mark(oldest);
            assert!(!window.is_new(oldest) && window.is_new(oldest + 1));
        }
        assert!(
            !ReplayWindow::default().is_new(u64::MAX),
            "u64::MAX must be rejected because its successor overflows"
        );
    }

    #[test]
    fn counter_jump_keeps_seen_counters_rejected() {
        for jump in [
            1,
            63,
            64,
            65,
            REPLAY_WINDOW - 1,
            REPLAY_WINDOW,
            REPLAY_WINDOW + 1,
            2 * REPLAY_WINDOW,
            1 << 50,
        ] {
            let mut window = ReplayWindow::default();
            (0..200).for_each(|counter| window.mark(counter));
            window.mark(200 + jump);
            assert!((0..200).all(|counter| !window.is_new(counter)), "after a jump of {jump}");
        }
    }

    #[test]
    fn shrink_rejects_all_earlier_counters() {
        for newest in [0, 62, 63, 64, 8_127, 8_128, 8_191, 8_192, 123_456] {
            let mut window = ReplayWindow::default();
            window.mark(newest);
            window.shrink();
            assert!(
                !window.is_new(newest) && newest.checked_sub(1).is_none_or(|c| !window.is_new(c))
            );
            window.mark(newest + 1);
            window.mark(newest + 3);
            assert!(window.is_new(newest + 2), "skipped counter after {newest} must be new");
            assert!((0..=newest).all(|counter| !window.is_new(counter)), "up to {newest}");
        }
        let window = ReplayWindow::after(7);
        assert!(!window.is_new(7) && window.is_new(8));
    }

    /// Reference model that implements W-42 literally.
    #[derive(Default)]
    struct Model {
        seen: BTreeSet<u64>,
        floor: u64,
    }

    impl Model {
        fn top(&self) -> u64 {
            self.seen.last().map_or(self.floor, |&newest| self.floor.max(newest + 1))
        }

        fn is_new(&self, counter: u64) -> bool {
            counter >= self.floor
                && self.top().saturating_sub(counter) <= REPLAY_WINDOW
                && !self.seen.contains(&counter)
        }
    }

    proptest! {
        #[test]
        fn w42_list_and_bitmap_match_model(
            steps in prop::collection::vec((0..16_u8, 0..9_000_u64, any::<bool>()), 1..60),
        ) {
            let (mut window, mut model) = (ReplayWindow::default(), Model::default());
            for (kind, step, back) in steps {
                if kind == 0 {
                    window.shrink();
                    model.floor = model.top();
                    continue;
                }
                // Mostly stay near the newest counter, with an occasional jump.
                let step = if kind < 12 { step / 700 } else { step };
                let top = model.top();
                let counter = if back { top.saturating_sub(step) } else { top + step };
                prop_assert_eq!(window.is_new(counter), model.is_new(counter), "{}", counter);
                if model.is_new(counter) {
                    window.mark(counter);
                    model.seen.insert(counter);
                }
            }
            for counter in model.top().saturating_sub(REPLAY_WINDOW + 70)..model.top() + 70 {
                prop_assert_eq!(window.is_new(counter), model.is_new(counter), "{}", counter);
            }
        }

        #[test]
        fn counter_is_never_accepted_twice(
            steps in prop::collection::vec((0..20_000_u64, any::<bool>(), 0..100_u8), 1..400),
        ) {
            let (mut window, mut seen, mut base) = (ReplayWindow::default(), BTreeSet::new(), 0_u64);
            for (step, forward, shrink) in steps {
                let counter = if forward { base + step } else { base.saturating_sub(step) };
                if window.is_new(counter) {
                    prop_assert!(seen.insert(counter), "{} twice", counter);
                    window.mark(counter);
                } else {
                    let old = base.saturating_sub(counter) + 1 > REPLAY_WINDOW;
                    prop_assert!(seen.contains(&counter) || old || shrink == 0 || !forward);
                }
                base = base.max(counter);
                if shrink == 0 {
                    window.shrink();
                }
            }
        }
    }
}
