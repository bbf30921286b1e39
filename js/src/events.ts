// The entry point `weft-browser/events`: a backend's invalidations, without a store.

export { SILENCE_MAX_MS } from "./reader.js";
export type { InvalidationEvent, Position, WatchOptions } from "./reader.js";
export { watchInvalidations } from "./watch.js";
