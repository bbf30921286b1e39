//! Election and failover among the followers of one database feed.
//!
//! The database delivers changed keys and heartbeats (beats) to all followers in the same order.
//! The publisher sends a beat every second, naming its latest earlier beat before which all changes
//! are published. The other followers buffer the changes since then. When beats stop, the next in
//! line publishes its buffer, so failover neither loses changes nor invalidates other keys. Only a
//! follower with a gap in its buffer soft-invalidates the whole namespace.
//!
//! After a stall, two followers may publish for a while. That is harmless, and the one with the
//! lower number continues. A publisher that is isolated from the mesh says so in its beats, and
//! others publish alongside it.

use std::collections::VecDeque;
use std::time::Duration;

/// How often who publishes says so.
pub(super) const BEAT_EVERY: Duration = Duration::from_secs(1);

/// How long the others wait for a beat at least, and how much longer some of them, so that one is the first.
const BEAT_LATE: Duration = Duration::from_secs(3);
const LATER: Duration = Duration::from_secs(2);

/// What is kept at most. Who has heard more than that since the last beat counts as one who has missed some.
const HEARD_MAX: usize = 100_000;

/// Keys that are published in one go.
pub(super) const KEYS: usize = 1_000;

/// Says who publishes, and how far he is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beat {
    pub(super) who: u64,
    /// From 1.
    pub(super) number: u64,
    /// The beat before which everything was published.
    pub(super) done: u64,
    /// Nobody else hears what he publishes.
    pub(super) is_alone: bool,
}

impl Beat {
    /// As a text that databases carry.
    pub(super) fn write(self) -> String {
        format!("{:x} {} {} {}", self.who, self.number, self.done, u8::from(self.is_alone))
    }

    pub(super) fn read(text: &str) -> Option<Self> {
        let mut parts = text.split(' ');
        let who = u64::from_str_radix(parts.next()?, 16).ok()?;
        let mut number = || parts.next()?.parse().ok();
        Some(Self { who, number: number()?, done: number()?, is_alone: number()? != 0 })
    }
}

/// What a database tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Heard {
    /// This key was changed.
    Key(Vec<u8>),
    /// Any key may have been.
    All,
    Beat(Beat),
}

/// What is to be done.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Changes were missed: everything is to be invalidated, softly.
    Missed,
    All,
    Keys(Vec<Vec<u8>>),
    Beat(Beat),
}

#[derive(Debug)]
pub(super) struct Turns {
    me: u64,
    publishes: bool,
    /// Since the beat up to which everything was published.
    heard: VecDeque<Heard>,
    /// How many of these this process has published.
    published: usize,
    /// Whether `heard` has all of them.
    is_whole: bool,
    last_beat: Duration,
    /// Own ones: how many were sent, when, and up to which everything was published.
    beats: u64,
    told: Option<Duration>,
    done: u64,
    /// What was published last reached nobody else.
    is_alone: bool,
    /// Since when an own beat is not heard.
    unheard: Option<Duration>,
}

impl Turns {
    /// For who begins to listen now; all times count from here. `me` is a number of his own.
    pub(super) const fn new(me: u64) -> Self {
        Self {
            me,
            publishes: false,
            heard: VecDeque::new(),
            published: 0,
            is_whole: false,
            last_beat: Duration::ZERO,
            beats: 0,
            told: None,
            done: 0,
            is_alone: false,
            unheard: None,
        }
    }

    pub(super) fn hear(&mut self, heard: Heard, now: Duration) {
        if let Heard::Beat(Beat { who, done, is_alone, .. }) = heard {
            if who == self.me {
                self.unheard = None;
            } else if self.publishes && !self.is_alone && !is_alone && who < self.me {
                (self.publishes, self.published) = (false, 0);
            }
            if !is_alone || who == self.me {
                self.last_beat = now;
            }
            let is_done = |heard: &Heard| matches!(heard, Heard::Beat(beat) if beat.who == who && beat.number == done);
            // Who is alone has to publish all of it for itself.
            let counts = who == self.me || !(is_alone || self.publishes && self.is_alone);
            let at = self.heard.iter().position(is_done).filter(|_| counts);
            if let Some(at) = at {
                self.heard.drain(..=at);
                self.published = self.published.saturating_sub(at + 1);
                self.is_whole = true;
            }
        }
        if self.heard.len() >= HEARD_MAX {
            // What this process has published goes first.
            let gone = self.published.max(1);
            self.heard.drain(..gone);
            self.published -= gone.min(self.published);
            self.is_whole = false;
        }
        self.heard.push_back(heard);
    }

    /// What is to be done now, if anything is: one thing after the other. To be called when the one before is done.
    pub(super) fn next(&mut self, now: Duration) -> Option<Next> {
        let later = LATER.mul_f64((self.me % 1_000) as f64 / 1_000.0);
        if !self.publishes {
            if now < self.last_beat + BEAT_LATE + later {
                return None;
            }
            (self.publishes, self.published, self.told) = (true, 0, None);
            if !self.is_whole {
                self.is_whole = true;
                return Some(Next::Missed);
            }
        }
        let mut keys = Vec::new();
        while let Some(heard) = self.heard.get(self.published) {
            match heard {
                Heard::Key(key) if keys.len() < KEYS => keys.push(key.clone()),
                Heard::Beat(beat) if keys.is_empty() => {
                    if beat.who == self.me && !self.is_alone {
                        self.done = beat.number;
                    }
                }
                Heard::All if keys.is_empty() => {
                    self.published += 1;
                    return Some(Next::All);
                }
                _ => break,
            }
            self.published += 1;
        }
        if !keys.is_empty() {
            return Some(Next::Keys(keys));
        }
        if self.told.is_some_and(|told| now < told + BEAT_EVERY) {
            return None;
        }
        (self.beats, self.told) = (self.beats + 1, Some(now));
        self.unheard.get_or_insert(now);
        let Self { me, beats, done, is_alone, .. } = *self;
        Some(Next::Beat(Beat { who: me, number: beats, done, is_alone }))
    }

    /// What [`next`](Self::next) said was published, and whether another peer has it. Whoever has the later has all before.
    pub(super) const fn published(&mut self, is_shared: bool) {
        self.is_alone = !is_shared;
    }

    /// Whether the connection is dead: who says something hears himself. To be called when all was heard that has come.
    pub(super) fn is_deaf(&self, now: Duration) -> bool {
        self.unheard.is_some_and(|since| now > since + BEAT_LATE + LATER)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A generator of numbers that looks like chance and is the same each time.
    struct Chance(u64);

    impl Chance {
        fn below(&mut self, end: u64) -> u64 {
            self.0 = self
                .0
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (self.0 >> 33) % end
        }
    }

    struct Listener {
        turns: Turns,
        /// Up to where it has heard.
        at: usize,
        began: Duration,
        /// Until when it stands still.
        held_up: Duration,
        /// Until when nobody hears what it publishes.
        cut_off: Duration,
    }

    /// Listeners that die, begin, lose their connection and stand still, at one log of a database. Judged from outside: each
    /// change that somebody could hear is published after it was made, or everything was invalidated after it.
    fn play(seed: u64, with_faults: bool, spoil: fn(&mut Beat)) -> Result<(u64, u64), String> {
        let mut chance = Chance(seed);
        let (mut log, mut published) = (Vec::<Heard>::new(), BTreeMap::<usize, u64>::new());
        let (mut all, mut missed) = (0, 0);
        let new = |me: u64, at: usize, now: Duration| Listener {
            turns: Turns::new(me),
            at,
            began: now,
            held_up: now,
            cut_off: now,
        };
        let mut listeners: Vec<Listener> =
            (1..=3).map(|me| new(me * 331, 0, Duration::ZERO)).collect();
        let (step, end) = (Duration::from_millis(100), 1_200);
        for turn in 0..end + 300 {
            let now = step * turn;
            if turn < end && turn > 100 {
                for _ in 0..chance.below(4) {
                    log.push(Heard::Key(log.len().to_be_bytes().to_vec()));
                }
            }
            let count = u64::try_from(listeners.len()).expect("a few");
            if with_faults && turn < end && chance.below(60) == 0 {
                let which = usize::try_from(chance.below(count)).expect("a few");
                if chance.below(2) == 0 {
                    let me = chance.below(1 << 40);
                    listeners[which] = new(me, log.len(), now);
                } else {
                    listeners[which].held_up =
                        now + step * u32::try_from(chance.below(120)).expect("a few");
                }
            }
            for listener in &mut listeners {
                if listener.held_up > now {
                    continue;
                }
                let own = now - listener.began;
                let more = usize::try_from(chance.below(40)).expect("a few");
                let upto = log.len().min(listener.at + more);
                for heard in &log[listener.at..upto] {
                    listener.turns.hear(heard.clone(), own);
                }
                listener.at = upto;
                // It may end in the middle.
                let mut left = if with_faults { chance.below(4) } else { u64::MAX };
                while let Some(next) = listener.turns.next(own) {
                    let is_shared = listener.cut_off <= now;
                    if !matches!(next, Next::Beat(_)) {
                        listener.turns.published(is_shared);
                    }
                    match next {
                        Next::Missed | Next::All if is_shared => {
                            (all, missed) = (log.len(), missed + 1);
                        }
                        Next::Keys(keys) if is_shared => {
                            for key in keys {
                                let key = key.try_into().expect("an index");
                                *published.entry(usize::from_be_bytes(key)).or_default() += 1;
                            }
                        }
                        Next::Missed | Next::All | Next::Keys(_) => {}
                        Next::Beat(mut beat) => {
                            spoil(&mut beat);
                            log.push(Heard::Beat(beat));
                        }
                    }
                    if left == 0 {
                        break;
                    }
                    left -= 1;
                }
            }
        }
        for (at, heard) in log.iter().enumerate().skip(all) {
            if matches!(heard, Heard::Key(_)) && !published.contains_key(&at) {
                return Err(format!("seed {seed}: change {at} of {} was lost", log.len()));
            }
        }
        Ok((missed, published.values().copied().max().unwrap_or(0)))
    }

    #[test]
    fn without_faults_each_change_is_published_once() {
        for seed in 0..50 {
            assert_eq!(play(seed, false, |_| {}), Ok((1, 1)), "seed {seed}");
        }
    }

    #[test]
    fn nothing_is_lost_whoever_ends() {
        for seed in 0..1_000 {
            if let Err(lost) = play(seed, true, |_| {}) {
                panic!("{lost}");
            }
        }
    }

    #[test]
    fn who_says_too_early_that_it_is_done_is_found() {
        let early = |beat: &mut Beat| beat.done = beat.number.saturating_sub(1);
        assert!((0..3_000).any(|seed| play(seed, true, early).is_err()));
    }

    #[test]
    fn a_beat_is_read_as_it_was_written() {
        let beat = Beat { who: u64::MAX, number: 7, done: 6, is_alone: true };
        assert_eq!(Beat::read(&beat.write()), Some(beat));
        for text in ["", "x 1 2", "1 2", "1 2 x", "\u{0}"] {
            assert_eq!(Beat::read(text), None, "{text:?}");
        }
    }
}
