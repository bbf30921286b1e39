//! Reference eviction policies: Belady's optimum, and SIEVE and S3-FIFO as published.
//!
//! Each simulation counts the hits on a trace at a given capacity. It is single-threaded and exact,
//! with no sharding or approximate queues.

use std::collections::{BinaryHeap, HashMap, VecDeque};

/// Simulates Belady's optimum with bypass: among the resident keys and the new one, evicts the key
/// whose next use is furthest away.
#[must_use]
pub(crate) fn optimum(trace: &[u32], capacity: usize) -> u64 {
    /// Greater than any position in a trace.
    const NEVER: u32 = u32::MAX;
    let mut later_uses = HashMap::new();
    let mut next_use = vec![NEVER; trace.len()];
    for (index, key) in trace.iter().enumerate().rev() {
        let position = u32::try_from(index).expect("invariant: trace positions fit in a u32");
        next_use[index] = later_uses.insert(key, position).unwrap_or(NEVER);
    }
    // Maps each resident key to its next use. Outdated heap entries are skipped when popped.
    let mut residents: HashMap<u32, u32> = HashMap::new();
    let (mut heap, mut hits) = (BinaryHeap::new(), 0);
    for (&key, &next) in trace.iter().zip(&next_use) {
        hits += u64::from(residents.insert(key, next).is_some());
        heap.push((next, key));
        while residents.len() > capacity {
            let (next, key) = heap.pop().expect("invariant: every resident is in the heap");
            if residents.get(&key) == Some(&next) {
                residents.remove(&key);
            }
        }
    }
    hits
}

/// Simulates SIEVE (Zhang et al., 2024). Hits do not reorder the queue. A hand moves from the
/// oldest entry to the newest, clears visited bits and evicts the first unvisited entry.
#[must_use]
pub(crate) fn sieve(trace: &[u32], capacity: usize) -> u64 {
    let mut sieve = Sieve { slots: HashMap::new(), nodes: Vec::new(), newest: None, hand: None };
    trace.iter().filter(|&&key| sieve.access(key, capacity)).count() as u64
}

struct Sieve {
    slots: HashMap<u32, usize>,
    nodes: Vec<Node>,
    newest: Option<usize>,
    /// The next node to examine, or `None` to start from the oldest.
    hand: Option<usize>,
}

/// A node of the doubly linked queue.
#[derive(Clone, Copy)]
struct Node {
    key: u32,
    visited: bool,
    newer: Option<usize>,
    older: Option<usize>,
}

impl Sieve {
    fn access(&mut self, key: u32, capacity: usize) -> bool {
        if let Some(&slot) = self.slots.get(&key) {
            self.nodes[slot].visited = true;
            return true;
        }
        let fresh = Node { key, visited: false, newer: None, older: None };
        let slot = if self.nodes.len() < capacity {
            self.nodes.push(fresh);
            self.nodes.len() - 1
        } else {
            self.evict()
        };
        self.nodes[slot] = Node { older: self.newest, ..fresh };
        if let Some(newest) = self.newest.replace(slot) {
            self.nodes[newest].newer = Some(slot);
        }
        self.slots.insert(key, slot);
        false
    }

    /// Evicts one entry and returns its slot.
    fn evict(&mut self) -> usize {
        let mut index = self.hand.unwrap_or_else(|| self.oldest());
        while std::mem::take(&mut self.nodes[index].visited) {
            index = self.nodes[index].newer.unwrap_or_else(|| self.oldest());
        }
        let Node { key, newer, older, .. } = self.nodes[index];
        self.hand = newer;
        match newer {
            Some(newer) => self.nodes[newer].older = older,
            None => self.newest = older,
        }
        if let Some(older) = older {
            self.nodes[older].newer = newer;
        }
        self.slots.remove(&key);
        index
    }

    /// Finds the oldest node by walking the list, which is needed only once per pass of the hand.
    fn oldest(&self) -> usize {
        let mut index = self.newest.expect("invariant: there is an entry to evict");
        while let Some(older) = self.nodes[index].older {
            index = older;
        }
        index
    }
}

/// Simulates S3-FIFO (Yang et al., 2023) with a small queue of 10 % of the capacity, a main queue,
/// a ghost queue as long as the main queue, and two-bit frequencies. Entries that are hit twice in
/// the small queue move to the main queue.
#[must_use]
pub(crate) fn s3fifo(trace: &[u32], capacity: usize) -> u64 {
    let mut s3 = S3Fifo::new(capacity);
    trace.iter().filter(|&&key| s3.access(key)).count() as u64
}

/// Saturation value of the frequency counters.
const FREQUENCY_MAX: u8 = 3;

struct S3Fifo {
    capacity: usize,
    small_capacity: usize,
    frequencies: HashMap<u32, u8>,
    small: VecDeque<u32>,
    main: VecDeque<u32>,
    /// Evicted keys with their eviction number. A readmitted key leaves an outdated item behind.
    ghosts: VecDeque<(u32, u64)>,
    ghost_numbers: HashMap<u32, u64>,
    evictions: u64,
}

impl S3Fifo {
    fn new(capacity: usize) -> Self {
        Self {
            capacity,
            small_capacity: (capacity / 10).max(1),
            frequencies: HashMap::new(),
            small: VecDeque::new(),
            main: VecDeque::new(),
            ghosts: VecDeque::new(),
            ghost_numbers: HashMap::new(),
            evictions: 0,
        }
    }

    fn access(&mut self, key: u32) -> bool {
        if let Some(frequency) = self.frequencies.get_mut(&key) {
            *frequency = (*frequency + 1).min(FREQUENCY_MAX);
            return true;
        }
        while self.frequencies.len() >= self.capacity {
            self.evict();
        }
        if self.ghost_numbers.remove(&key).is_some() {
            self.main.push_back(key);
        } else {
            self.small.push_back(key);
        }
        self.frequencies.insert(key, 0);
        false
    }

    fn evict(&mut self) {
        if self.small.len() < self.small_capacity && !self.main.is_empty() {
            return self.evict_main();
        }
        while let Some(key) = self.small.pop_front() {
            if self.frequencies[&key] <= 1 {
                self.frequencies.remove(&key);
                return self.push_ghost(key);
            }
            self.frequencies.insert(key, 0);
            self.main.push_back(key);
            if self.main.len() > self.main_capacity() {
                return self.evict_main();
            }
        }
        self.evict_main();
    }

    fn evict_main(&mut self) {
        while let Some(key) = self.main.pop_front() {
            let frequency =
                self.frequencies.get_mut(&key).expect("invariant: queued keys are resident");
            if *frequency == 0 {
                self.frequencies.remove(&key);
                return;
            }
            *frequency -= 1;
            self.main.push_back(key);
        }
    }

    fn main_capacity(&self) -> usize {
        self.capacity - self.small_capacity
    }

    fn push_ghost(&mut self, key: u32) {
        self.evictions += 1;
        self.ghosts.push_back((key, self.evictions));
        self.ghost_numbers.insert(key, self.evictions);
        while self.ghosts.len() > self.main_capacity() {
            let Some((key, number)) = self.ghosts.pop_front() else { return };
            if self.ghost_numbers.get(&key) == Some(&number) {
                self.ghost_numbers.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::SplitMix;

    /// Returns the best hit count found by trying every eviction choice.
    fn exhaustive(trace: &[u32], capacity: usize, resident: &[u32]) -> u64 {
        let Some((key, rest)) = trace.split_first() else { return 0 };
        if resident.contains(key) {
            return 1 + exhaustive(rest, capacity, resident);
        }
        let mut pool = resident.to_vec();
        pool.push(*key);
        if pool.len() <= capacity {
            return exhaustive(rest, capacity, &pool);
        }
        (0..pool.len())
            .map(|victim| {
                let mut resident = pool.clone();
                resident.swap_remove(victim);
                exhaustive(rest, capacity, &resident)
            })
            .max()
            .expect("pool should not be empty")
    }

    #[test]
    fn optimum_matches_exhaustive_search() {
        let mut random = SplitMix(11);
        for capacity in 1..=3 {
            for _ in 0..40 {
                let trace: Vec<u32> = (0..11).map(|_| (random.next() % 5) as u32).collect();
                assert_eq!(
                    optimum(&trace, capacity),
                    exhaustive(&trace, capacity, &[]),
                    "{trace:?}"
                );
            }
        }
    }

    #[test]
    fn policies_never_beat_optimum_and_hit_when_all_keys_fit() {
        let mut random = SplitMix(12);
        let trace: Vec<u32> =
            (0..20_000).map(|_| (random.next() % 300).min(random.next() % 300) as u32).collect();
        for capacity in [1, 2, 10, 30, 100] {
            let best = optimum(&trace, capacity);
            assert!(sieve(&trace, capacity) <= best && s3fifo(&trace, capacity) <= best);
        }
        let all = |policy: fn(&[u32], usize) -> u64| policy(&trace, 300);
        let distinct = trace.iter().collect::<std::collections::BTreeSet<_>>().len() as u64;
        assert_eq!([optimum, sieve, s3fifo].map(all), [20_000 - distinct; 3]);
    }

    #[test]
    fn policies_match_published_behaviour() {
        // SIEVE: 1 was visited, so 2 is evicted. That clears 1's bit, but the hand has already
        // passed it.
        assert_eq!(sieve(&[1, 2, 1, 3, 1, 3], 2), 3);
        // A loop larger than the cache gets no hits from plain S3-FIFO or SIEVE.
        let cycle: Vec<u32> = (0..20).cycle().take(2_000).collect();
        assert_eq!((s3fifo(&cycle, 10), sieve(&cycle, 10)), (0, 0));
        assert!(optimum(&cycle, 10) > 900);
        // A key found in the ghost queue enters the main queue, where a scan cannot evict it.
        let scan = (0..).flat_map(|n| [7, 7, 7, 100 + 2 * n, 101 + 2 * n]);
        let trace: Vec<u32> = scan.take(5_000).collect();
        assert!(s3fifo(&trace, 3) > 2_900);
    }
}
