//! Union, intersection and difference. The inputs may be sorted sets or plain sets.

use std::cmp::Ordering;

use indexmap::IndexMap;

use super::output::{Layout, store};
use crate::command::args::{at_least, integer, is};
use crate::command::{Context, Error};
use crate::keyspace::{Keyspace, Kind, Set, SortedSet};
use crate::protocol::parse_f64;

pub(super) fn zunion(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Operation::Union)
}

pub(super) fn zinter(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Operation::Intersection)
}

pub(super) fn zdiff(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Operation::Difference)
}

pub(super) fn zunionstore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    write(cx, args, Operation::Union, "zunionstore")
}

pub(super) fn zinterstore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    write(cx, args, Operation::Intersection, "zinterstore")
}

pub(super) fn zdiffstore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    write(cx, args, Operation::Difference, "zdiffstore")
}

pub(super) fn zintercard(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (mut inputs, options) = inputs(cx.keys, args[0], &args[1..])?;
    let mut limit = 0;
    for option in options.chunks(2) {
        limit = match option {
            [name, value] if is(name, "limit") => {
                at_least(value, 0).ok_or(Error::fixed("ERR LIMIT can't be negative"))?
            }
            _ => return Err(Error::SYNTAX),
        };
    }
    inputs.sort_by_key(Input::len);
    let common = intersection(&inputs, Aggregate::Sum);
    cx.reply.integer(common.take(if limit == 0 { usize::MAX } else { limit }).count());
    Ok(())
}

fn read(cx: &mut Context<'_>, args: &[&[u8]], operation: Operation) -> Result<(), Error> {
    let (inputs, options) = inputs(cx.keys, args[0], &args[1..])?;
    let request = Request::parse(operation, inputs, options, true)?;
    let layout = Layout::new(request.with_scores, cx.reply.protocol);
    let members = request.evaluate();
    layout.begin(cx.reply, members.len());
    members.into_iter().for_each(|entry| layout.write(cx.reply, entry));
    Ok(())
}

fn write(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    operation: Operation,
    event: &str,
) -> Result<(), Error> {
    let (inputs, options) = inputs(cx.keys, args[0], &args[2..])?;
    let mut result = SortedSet::default();
    for (member, score) in Request::parse(operation, inputs, options, false)?.evaluate() {
        result.insert(member, score);
    }
    store(cx, args[1], result, event);
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

type Scored<'a> = (&'a [u8], f64);
type Options<'a> = &'a [&'a [u8]];

struct Input<'a> {
    source: Source<'a>,
    weight: f64,
}

enum Source<'a> {
    Missing,
    /// Every member has the score 1.
    Plain(&'a Set),
    Sorted(&'a SortedSet),
}

impl<'a> Input<'a> {
    fn len(&self) -> usize {
        match self.source {
            Source::Missing => 0,
            Source::Plain(set) => set.len(),
            Source::Sorted(set) => set.len(),
        }
    }

    fn weighted_score(&self, member: &[u8]) -> Option<f64> {
        match self.source {
            Source::Missing => None,
            Source::Plain(set) => set.contains(member).then_some(self.weight),
            Source::Sorted(set) => set.score(member).map(|score| score * self.weight),
        }
    }

    fn weighted_members(&self) -> Box<dyn Iterator<Item = Scored<'a>> + 'a> {
        let weight = self.weight;
        match self.source {
            Source::Missing => Box::new(std::iter::empty()),
            Source::Plain(set) => Box::new(set.iter().map(move |member| (member, weight))),
            Source::Sorted(set) => Box::new(
                set.iter().map(move |(member, score)| (member, zero_if_nan(score * weight))),
            ),
        }
    }
}

/// Looks up `numkeys key...`, and returns at least one input and the remaining arguments.
fn inputs<'k, 'a>(
    keys: &'k Keyspace,
    command: &[u8],
    args: Options<'a>,
) -> Result<(Vec<Input<'k>>, Options<'a>), Error> {
    let Ok(numkeys @ 1..) = usize::try_from(integer(args[0])?) else {
        let command = String::from_utf8_lossy(command).to_lowercase();
        let message = format!("ERR at least 1 input key is needed for '{command}' command");
        return Err(Error::new(message));
    };
    let (names, options) = args[1..].split_at_checked(numkeys).ok_or(Error::SYNTAX)?;
    let mut inputs = Vec::with_capacity(names.len());
    for name in names {
        let source = match keys.kind(name) {
            Some(Kind::Set) => keys.get(name)?.map(Source::Plain),
            _ => keys.get(name)?.map(Source::Sorted),
        };
        inputs.push(Input { source: source.unwrap_or(Source::Missing), weight: 1.0 });
    }
    Ok((inputs, options))
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(arg: &[u8]) -> Result<Self, Error> {
        let named = [("sum", Self::Sum), ("min", Self::Min), ("max", Self::Max)];
        named.into_iter().find_map(|(name, it)| is(arg, name).then_some(it)).ok_or(Error::SYNTAX)
    }

    fn apply(self, total: f64, score: f64) -> f64 {
        match self {
            Self::Sum => zero_if_nan(total + score),
            Self::Min if score < total => score,
            Self::Max if score > total => score,
            Self::Min | Self::Max => total,
        }
    }
}

struct Request<'a> {
    operation: Operation,
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl<'a> Request<'a> {
    fn parse(
        operation: Operation,
        mut inputs: Vec<Input<'a>>,
        mut options: &[&[u8]],
        allows_with_scores: bool,
    ) -> Result<Self, Error> {
        let (mut aggregate, mut with_scores) = (Aggregate::Sum, false);
        let merges_scores = operation != Operation::Difference;
        while let [option, rest @ ..] = options {
            let consumed = if merges_scores && is(option, "weights") && rest.len() >= inputs.len() {
                for (input, weight) in inputs.iter_mut().zip(rest) {
                    input.weight =
                        parse_f64(weight).ok_or(Error::fixed("ERR weight value is not a float"))?;
                }
                inputs.len()
            } else if merges_scores && is(option, "aggregate") && !rest.is_empty() {
                aggregate = Aggregate::parse(rest[0])?;
                1
            } else if allows_with_scores && is(option, "withscores") {
                with_scores = true;
                0
            } else {
                return Err(Error::SYNTAX);
            };
            options = &rest[consumed..];
        }
        if merges_scores {
            // An intersection walks the smallest input. Redis also adds scores in this order, which
            // determines how sums are rounded.
            inputs.sort_by_key(Input::len);
        }
        Ok(Self { operation, inputs, aggregate, with_scores })
    }

    /// Returns the resulting members in ascending order.
    fn evaluate(&self) -> Vec<Scored<'a>> {
        let mut members: Vec<_> = match self.operation {
            Operation::Union => union(&self.inputs, self.aggregate).into_iter().collect(),
            Operation::Intersection => intersection(&self.inputs, self.aggregate).collect(),
            Operation::Difference => difference(&self.inputs).collect(),
        };
        // Unlike `total_cmp`, this treats the two zeros as equal. No score is NaN.
        members.sort_unstable_by(|a, b| {
            a.1.partial_cmp(&b.1).unwrap_or(Ordering::Equal).then_with(|| a.0.cmp(b.0))
        });
        members
    }
}

fn union<'a>(inputs: &[Input<'a>], aggregate: Aggregate) -> IndexMap<&'a [u8], f64> {
    let mut totals = IndexMap::new();
    for (member, score) in inputs.iter().flat_map(Input::weighted_members) {
        totals
            .entry(member)
            .and_modify(|total| *total = aggregate.apply(*total, score))
            .or_insert(score);
    }
    totals
}

fn intersection<'a>(
    inputs: &[Input<'a>],
    aggregate: Aggregate,
) -> impl Iterator<Item = Scored<'a>> {
    inputs[0].weighted_members().filter_map(move |(member, score)| {
        let total = inputs[1..].iter().try_fold(score, |total, other| {
            Some(aggregate.apply(total, other.weighted_score(member)?))
        })?;
        Some((member, total))
    })
}

fn difference<'a>(inputs: &[Input<'a>]) -> impl Iterator<Item = Scored<'a>> {
    inputs[0].weighted_members().filter(move |(member, _)| {
        inputs[1..].iter().all(|other| other.weighted_score(member).is_none())
    })
}

/// Zero times infinity, and the sum of opposite infinities, count as zero.
fn zero_if_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
