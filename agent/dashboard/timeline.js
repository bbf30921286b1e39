// Merges the responses of a trace into lanes and steps.
//
// The clocks of different peers are not comparable, so events are aligned by record instead of by
// time. A step is one record with its events on every peer, or a single event without a record.

/** @import { Lane, TraceEvent, TraceRecord } from "./types.js" */
/**
 * @typedef {object} Step
 * @property {string} id
 * @property {TraceRecord | null} record
 * @property {Map<string, TraceEvent[]>} events By peer. Empty if it is only in the log.
 */

/** Older steps are dropped. */
export const STEPS_MAX = 40;
/** A record that is sent repeatedly keeps its first events. */
const EVENTS_PER_CELL_MAX = 6;

export class Timeline {
  /** Each peer's latest lane, with its losses since the trace began. @type {Lane[]} */
  lanes = [];
  /** Oldest first. @type {Step[]} */
  steps = [];
  #nextId = 0;

  /** @param {Lane[]} lanes */
  add(lanes) {
    const before = new Map(this.lanes.map((lane) => [lane.peer, lane]));
    this.lanes = lanes.map((lane) => ({
      ...lane,
      lost: lane.lost + (before.get(lane.peer)?.lost ?? 0),
      interrupted: lane.interrupted || (before.get(lane.peer)?.interrupted ?? false),
    }));
    for (const { peer, earlier, events } of lanes) {
      this.#insert(
        peer,
        earlier.map((record) => ({ record, event: null })),
        0,
      );
      this.#insert(
        peer,
        events.map((event) => ({ record: event.record, event })),
        this.steps.length,
      );
    }
    this.steps = this.steps.slice(-STEPS_MAX);
  }

  /**
   * Adds one peer's entries. A new step goes before the step of the entry that follows it, which
   * keeps the peer's own order.
   * @param {string} peer
   * @param {{record: TraceRecord | null, event: TraceEvent | null}[]} entries Oldest first.
   * @param {number} end The position for new steps that no known step follows.
   */
  #insert(peer, entries, end) {
    let position = end;
    const steps = entries
      .toReversed()
      .map(({ record }) => {
        const id = record
          ? `${record.origin} ${record.boot} ${record.seq}`
          : String(this.#nextId++);
        const known = this.steps.findIndex((step) => step.id === id);
        if (known < 0) {
          this.steps.splice(position, 0, { id, record, events: new Map() });
        } else {
          position = known;
        }
        return this.steps[position];
      })
      .reverse();
    for (const [index, { event }] of entries.entries()) {
      const events = steps[index].events.get(peer) ?? [];
      steps[index].events.set(
        peer,
        [...events, ...(event ? [event] : [])].slice(0, EVENTS_PER_CELL_MAX),
      );
    }
  }
}
