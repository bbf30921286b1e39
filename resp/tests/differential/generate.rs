//! Expands templates into random sequences of commands.

use std::fmt;

use fastrand::Rng;

use crate::templates::{FAMILIES, POPULATE, READ_ONLY_LUA, WRITING_LUA};

/// The databases that sequences can write to: those of `$db`, of `JUNK` and of the scripts.
pub(crate) const DATABASES: [&str; 3] = ["0", "1", "15"];

/// Batches in a sequence. Short sequences keep the report of a mismatch readable.
const BATCHES: usize = 40;

const MIN: &str = "-9223372036854775808";
const MAX: &str = "9223372036854775807";

/// Arguments that replace valid ones. None is a TTL that could run out during a sequence.
const JUNK: &[&str] =
    &["", "x", "0", "-1", "1.5", "+1", "01", " 1", "9223372036854775808", MIN, MAX];

/// Keys by their usual type. Any command may get any of them.
const KEYS: [(&str, [&str; 2]); 6] = [
    ("string", ["s1", "s\u{e9}\r\n"]),
    ("hash", ["h1", "h2"]),
    ("set", ["t1", "t2"]),
    ("list", ["l1", ""]),
    ("zset", ["z1", "z2"]),
    ("stream", ["x1", "x2"]),
];

#[derive(Clone)]
pub(crate) struct Command(pub(crate) Vec<String>);

/// Commands that one of two clients sends as a pipeline.
pub(crate) struct Batch {
    pub(crate) client: usize,
    pub(crate) commands: Vec<Command>,
}

impl Command {
    pub(crate) fn new(args: &[&str]) -> Self {
        Self(args.iter().map(ToString::to_string).collect())
    }

    pub(crate) fn name(&self) -> String {
        self.0[0].to_uppercase()
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|arg| {
            let is_plain = !arg.is_empty() && arg.bytes().all(|byte| byte.is_ascii_graphic());
            if is_plain { write!(f, "{arg} ") } else { write!(f, "{arg:?} ") }
        })
    }
}

/// Returns the sequence for `seed`. It focuses on one of `families`, so that commands interact.
pub(crate) fn sequence(seed: u64, families: &[&[&str]]) -> Vec<Batch> {
    let mut generator = Generator { rng: Rng::with_seed(seed), last_key: "", last_count: 1 };
    let focus = generator.pick(families);
    let commands = POPULATE.iter().chain(POPULATE).flat_map(|it| generator.expand(it)).collect();
    let mut batches = vec![Batch { client: 0, commands }];
    for _ in 0..BATCHES {
        let client = usize::from(generator.one_in(5));
        let mut commands = generator.commands(focus);
        if generator.one_in(5) {
            if !generator.one_in(3) {
                // Watching a command's arguments shows whether it counts as a modification.
                let template = generator.pick(focus);
                let interfering = generator.expand(template);
                let mut watch = generator.expand("=WATCH $key");
                watch[0].0.extend_from_slice(&interfering[0].0[1..]);
                // Redis overlooks that a failed BITFIELD write has extended a watched string.
                if !watch[0].0.iter().any(|arg| arg.eq_ignore_ascii_case("fail")) {
                    batches.push(Batch { client, commands: watch });
                }
                batches.push(Batch { client: 1 - client, commands: interfering });
            }
            commands.insert(0, Command::new(&["MULTI"]));
            commands.extend(generator.expand("=EXEC|EXEC|EXEC|EXEC|DISCARD"));
        }
        batches.push(Batch { client, commands });
    }
    batches
}

struct Generator {
    rng: Rng,
    /// The value of `$same`.
    last_key: &'static str,
    /// The number of `$weights`.
    last_count: usize,
}

impl Generator {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.usize(..choices.len())]
    }

    fn one_in(&mut self, n: u32) -> bool {
        self.rng.u32(..n) == 0
    }

    fn commands(&mut self, focus: &[&str]) -> Vec<Command> {
        let mut commands = Vec::new();
        for _ in 0..self.rng.usize(1..=4) {
            let family = if self.rng.bool() { focus } else { self.pick(FAMILIES) };
            let template = self.pick(family);
            commands.extend(self.expand(template));
        }
        commands
    }

    fn expand(&mut self, template: &str) -> Vec<Command> {
        let mut commands = Vec::new();
        for terms in template.trim_start_matches('=').split(" ; ") {
            let mut args = Vec::new();
            terms.split(' ').for_each(|term| self.term(term, &mut args));
            if !template.starts_with('=') && self.one_in(6) {
                self.damage(&mut args);
            }
            commands.push(Command(args));
        }
        commands
    }

    fn term(&mut self, term: &str, args: &mut Vec<String>) {
        let repeats = match term.chars().last() {
            Some('?') => usize::from(self.rng.u8(..5) < 2),
            Some('+') => self.rng.usize(1..=3),
            _ => 1,
        };
        let alternatives: Vec<_> = term.trim_end_matches(['?', '+']).split('|').collect();
        for _ in 0..repeats {
            self.pick(&alternatives).split(',').for_each(|word| self.word(word, args));
        }
    }

    fn word(&mut self, word: &str, args: &mut Vec<String>) {
        match word.split_at(1) {
            ("$", "weights") => args.extend((0..self.last_count).map(|_| self.value("score"))),
            ("$", "many") => args.extend((0..400).map(|_| self.rng.u32(..500).to_string())),
            ("$", "get") => {
                args.extend(["GET", self.pick(&["#", "w:*", "o:*->f", "x"])].map(String::from));
            }
            ("$", name) => args.push(self.value(name)),
            ("#", name) if name.starts_with(char::is_alphabetic) => {
                self.last_count = self.rng.usize(1..=3);
                args.push(self.last_count.to_string());
                args.extend((0..self.last_count).map(|_| self.value(name)));
            }
            _ if self.one_in(10) => args.push(word.to_lowercase()),
            _ => args.push(word.to_owned()),
        }
    }

    /// Makes a command invalid, or at least unusual. Arguments keep their positions, because a
    /// small number must not become a TTL.
    fn damage(&mut self, args: &mut Vec<String>) {
        let junk = self.pick(JUNK).to_owned();
        match self.rng.u8(..5) {
            0 => args.truncate(self.rng.usize(1..=args.len())),
            1 => args.push(junk),
            _ if args.len() > 1 => {
                let position = self.rng.usize(1..args.len());
                args[position] = junk;
                if self.one_in(4) {
                    self.damage(args);
                }
            }
            _ => {}
        }
    }

    fn value(&mut self, placeholder: &str) -> String {
        let choices: &[&str] = match placeholder {
            "index" => return self.rng.i32(-6..=6).to_string(),
            "count" => return self.rng.u32(..5).to_string(),
            "bit" => return self.rng.u32(..70).to_string(),
            // Two TTLs are almost never so close that the clock decides which is greater.
            "seconds" => return self.rng.u64(10_000..100_000_000).to_string(),
            "millis" => return self.rng.u64(10_000_000..100_000_000_000).to_string(),
            "at" => &["7000000000", "7000000001", "8000000000"],
            "at_ms" => &["7000000000000", "7000000000499", "7000000000500", "8000000000000"],
            "member" => &["a", "b", "c", "ab", "B", "", "1", "2", "10", "-3", "\u{e9}\0"],
            // None starts with a NUL, which SORT reads as the number zero in Redis but not in Weft.
            "value" => {
                &["", "a", "hello world", "\u{ff}\0\r\n", "0", "7", "-12", "2.5", "007", MAX]
            }
            "integer" => &["0", "1", "-1", "5", "100", "-200", "70000", MIN, MAX],
            "float" => &["0", "1", "-2", "0.5", "-1.25", "1e3", ".75", "inf", "nan"],
            "score" => {
                &["0", "1", "1", "2", "3", "-1", "0.1", "2.5", "1e20", "1e-7", "+inf", "-inf"]
            }
            "bound" => &["-inf", "-inf", "+inf", "inf", "0", "1", "(1", "2.5", "(3", "(inf", "nan"],
            "lex" => &["-", "-", "+", "+", "[a", "(a", "[b", "(c", "[", "(1", "a"],
            "id" => &["0", "1", "1-0", "1-1", "1-1", "1-2", "1-3", "2", "5-0", "5-1", "5-2", "9-9"],
            "new_id" => &["0-*", "1-*", "1-*", "2", "2-*", "5-*", "5-*", "5-*", "5-7", "9-*", "-"],
            "id_bound" => &["-", "-", "-", "+", "+", "+", "1", "(1-0", "(2", "5-1", "(0-0", "(+"],
            "after" => &["$", "0", "0", "1-1", "5", ">", "-"],
            "group" => &["g1", "g1", "g1", "g2"],
            "consumer" => &["ann", "ann", "bob", ""],
            "idle" => &["0", "0", "0", "-1", "5000000", "x"],
            "aggregate" => &["SUM", "MIN", "max"],
            "width" => &["u1", "u4", "i5", "u8", "i8", "i16", "u63", "i64", "u64"],
            "pattern" => &["*", "?", "?1", "[a-h]*", "[^s]?", "*\\1", "a*b", ""],
            "timeout" => &["0.002", "0.002", "0.002", "0.002", "-1", "x"],
            "db" => &["0", "0", "0", "1", "1", "15", "16"],
            "script" => self.pick(&[READ_ONLY_LUA, WRITING_LUA]),
            "read_only_script" => READ_ONLY_LUA,
            "same" => &[self.last_key],
            "input" => &[self.key("zset"), self.key("zset"), self.key("set")],
            kind => &[self.key(kind)],
        };
        self.pick(choices).to_owned()
    }

    fn key(&mut self, kind: &str) -> &'static str {
        let (_, keys) = if kind == "key" || self.one_in(10) {
            self.pick(&KEYS)
        } else {
            KEYS.into_iter().find(|(name, _)| *name == kind).expect("a known placeholder")
        };
        self.last_key = if self.one_in(12) { "other" } else { self.pick(&keys) };
        self.last_key
    }
}
