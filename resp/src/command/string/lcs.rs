//! `LCS`: the longest common subsequence of two strings, by dynamic programming.

use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::protocol::Reply;

/// The largest product of the two lengths. At one bit per cell the table takes 8 MiB, and filling
/// it blocks the command thread for a fraction of a second.
const CELLS_MAX: usize = 1 << 26;

/// A part of the subsequence that is contiguous in both strings.
struct Run {
    start_a: usize,
    start_b: usize,
    len: usize,
}

pub(super) fn lcs(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (Ok(a), Ok(b)) = (cx.keys.string(args[1]), cx.keys.string(args[2])) else {
        return Err(Error::fixed("ERR The specified keys must contain string values"));
    };
    let (a, b) = (a.unwrap_or_default(), b.unwrap_or_default());
    let (mut wants_len, mut wants_runs, mut with_run_len, mut run_len_min) =
        (false, false, false, 0);
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "len") {
            wants_len = true;
        } else if is(option, "idx") {
            wants_runs = true;
        } else if is(option, "withmatchlen") {
            with_run_len = true;
        } else if is(option, "minmatchlen") {
            let len = integer(options.next().ok_or(Error::SYNTAX)?)?;
            run_len_min = usize::try_from(len).unwrap_or(0);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    if wants_len && wants_runs {
        return Err(Error::fixed(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    if a.len().saturating_mul(b.len()) > CELLS_MAX {
        return Err(Error::limit(format!(
            "ERR strings are too long for LCS: the product of their lengths exceeds {CELLS_MAX}"
        )));
    }

    let mut runs = common_runs(a, b);
    let len: usize = runs.iter().map(|run| run.len).sum();
    if wants_runs {
        runs.retain(|run| run.len >= run_len_min);
        cx.reply.map(2);
        cx.reply.bulk(b"matches");
        write_runs(cx.reply, &runs, with_run_len);
        cx.reply.bulk(b"len");
        cx.reply.integer(len);
    } else if wants_len {
        cx.reply.integer(len);
    } else {
        let parts: Vec<_> = runs.iter().rev().map(|run| &a[run.start_a..][..run.len]).collect();
        cx.reply.bulk(&parts.concat());
    }
    Ok(())
}

/// Returns the runs of a longest common subsequence, last first.
fn common_runs(a: &[u8], b: &[u8]) -> Vec<Run> {
    // Only one row of lengths is kept. For the walk back, each cell records whether dropping a
    // byte of `a` is strictly better than dropping one of `b`; Redis breaks ties the same way.
    let mut drops_a = vec![0u64; (a.len() * b.len()).div_ceil(64)];
    let mut row = vec![0u32; b.len()];
    for (i, byte_a) in a.iter().enumerate() {
        let (mut diagonal, mut left) = (0, 0);
        for (j, (byte_b, length)) in b.iter().zip(&mut row).enumerate() {
            let (above, cell) = (*length, i * b.len() + j);
            drops_a[cell / 64] |= u64::from(above > left) << (cell % 64);
            *length = if byte_a == byte_b { diagonal + 1 } else { above.max(left) };
            (diagonal, left) = (above, *length);
        }
    }

    let mut runs = Vec::new();
    let (mut i, mut j) = (a.len(), b.len());
    while i > 0 && j > 0 {
        let len = a[..i].iter().rev().zip(b[..j].iter().rev()).take_while(|(x, y)| x == y).count();
        let cell = (i - 1) * b.len() + j - 1;
        if len > 0 {
            (i, j) = (i - len, j - len);
            runs.push(Run { start_a: i, start_b: j, len });
        } else if (drops_a[cell / 64] >> (cell % 64)) & 1 == 1 {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    runs
}

fn write_runs(reply: &mut Reply, runs: &[Run], with_len: bool) {
    reply.array(runs.len());
    for run in runs {
        reply.array(2 + usize::from(with_len));
        for start in [run.start_a, run.start_b] {
            reply.array(2);
            reply.integer(start);
            reply.integer(start + run.len - 1);
        }
        if with_len {
            reply.integer(run.len);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn lcs_reports_text_length_or_runs() {
        Session::new().check(&[
            ("MSET a warp-thread b weft-threads", "+OK"),
            ("LCS a b", "$8 w-thread"),
            ("LCS a b LEN", ":8"),
            ("LCS a missing", "$0"),
            (
                "LCS a b IDX MINMATCHLEN 2 WITHMATCHLEN",
                "*4 $7 matches *1 *3 *2 :4 :10 *2 :4 :10 :7 $3 len :8",
            ),
            ("MSET a xy b yx", "+OK"),
            ("LCS a b", "$1 y"),
        ]);
    }

    #[test]
    fn lcs_refuses_a_table_above_the_limit() {
        let mut session = Session::new();
        session.run("SETRANGE a 8192 x");
        assert!(session.run("LCS a a").starts_with("-ERR strings are too long"));
    }
}
