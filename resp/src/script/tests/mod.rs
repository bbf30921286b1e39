//! Tests of scripting. Expected replies are those of Redis 7.0, except where Weft has a limit.

mod commands;
mod libraries;
mod sandbox;

use std::time::Duration;

use super::Scripts;
use crate::command::testing::Session;

const MEMORY_BYTES: usize = 8 << 20;

struct Client {
    session: Session,
    scripts: Scripts,
}

impl Client {
    fn new() -> Self {
        Self::with_timeout(Duration::from_secs(60))
    }

    fn with_timeout(timeout: Duration) -> Self {
        Self { session: Session::new(), scripts: Scripts::new(timeout, MEMORY_BYTES) }
    }

    /// Runs `EVAL`, `EVAL_RO` or `SCRIPT`.
    fn run(&mut self, args: &[&str]) -> String {
        let name = args[0];
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        self.session.with_context(|cx| match name {
            "SCRIPT" => self.scripts.command(cx.reply, &args),
            _ => self.scripts.eval(cx, &args, name == "EVAL_RO"),
        })
    }

    /// Runs a script without arguments. An error is returned without the script's digest and line.
    fn eval(&mut self, source: &str) -> String {
        let reply = self.run(&["EVAL", source, "0"]);
        let location = format!(" script: {}", sha(source));
        reply.split(&location).next().unwrap_or_default().to_owned()
    }

    /// Checks the reply of each script.
    #[track_caller]
    fn check(&mut self, cases: &[(&str, &str)]) {
        for (source, expected) in cases {
            assert_eq!(self.eval(source), *expected, "{source}");
        }
    }

    /// Checks the values of each expression, converted to strings and joined with `|`.
    #[track_caller]
    fn check_values(&mut self, cases: &[(&str, &str)]) {
        const SHOW: &str = "local function show(...) local t = {} \
            for i = 1, select('#', ...) do t[i] = tostring((select(i, ...))) end \
            return {ok = table.concat(t, '|')} end";
        for (expression, expected) in cases {
            let reply = self.eval(&format!("{SHOW} return show({expression})"));
            assert_eq!(reply, format!("+{expected}"), "{expression}");
        }
    }

    /// Checks that each script fails with an error that contains the text.
    #[track_caller]
    fn check_errors(&mut self, cases: &[(&str, &str)]) {
        for (source, expected) in cases {
            let reply = self.eval(source);
            assert!(reply.starts_with('-') && reply.contains(expected), "{source}: {reply}");
        }
    }
}

fn sha(source: &str) -> String {
    sha1_smol::Sha1::from(source).digest().to_string()
}
