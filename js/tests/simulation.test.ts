// Random interleavings of loads, invalidations and writes, and injected bugs that they must expose.

import { afterEach, expect, test, vi } from "vitest";

import type * as State from "../src/state.js";
import { simulate } from "./support/simulation.js";

/** The seeds that `TEST_SEEDS` selects, as in tests/support/seeds.rs. */
function seeds(): number[] {
  const setting = process.env.TEST_SEEDS?.trim() ?? "";
  const bounds = /^(\d+)\.\.(\d+)$/.exec(["", "all"].includes(setting) ? "0..40" : setting);
  const [start, end] = [Number(bounds?.[1]), Number(bounds?.[2])];
  if (!(start < end)) {
    throw new Error(`invalid TEST_SEEDS "${setting}": use "all", or a range such as 17..18`);
  }
  return Array.from({ length: end - start }, (_, index) => start + index);
}

const injected = vi.hoisted(() => ({ bug: "" }));
afterEach(() => void (injected.bug = ""));

vi.mock("../src/state.js", async (original) => {
  const real = await original<typeof State>();
  const faulty: Partial<typeof State> = {
    stamp: (state, keys, tags) => real.stamp(state, keys, injected.bug === "tags" ? [] : tags),
    isOutdated: (state, ticket) =>
      !(injected.bug === "fence" && !("value" in ticket)) && real.isOutdated(state, ticket),
    beginConnecting(state) {
      real.beginConnecting(state);
      state.head += injected.bug === "queue" ? state.writes.splice(0, 1).length : 0;
    },
  };
  return { ...real, ...faulty };
});

test.each(seeds())("seed %i breaks no rule", async (seed) => {
  expect(await simulate(seed)).toEqual([]);
});

test.each(seeds())("seed %i breaks no rule despite storage errors", async (seed) => {
  expect(await simulate(seed, { breaksStorage: true })).toEqual([]);
});

test.each([
  ["tags", "an outdated value was fresh"],
  ["token", "an outdated value was fresh"],
  ["fence", "an overtaken load replaced a later one"],
  ["queue", "queued writes were lost, repeated or reordered"],
])("injected bug in the %s is detected", async (bug, violation) => {
  injected.bug = bug;
  let violations: string[] = [];
  for (let seed = 0; seed < 20 && !violations.includes(violation); seed++) {
    violations = await simulate(seed, { ignoresToken: bug === "token" });
  }
  expect(violations).toContain(violation);
});
