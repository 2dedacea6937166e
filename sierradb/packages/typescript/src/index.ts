/// <reference lib="esnext.disposable" preserve="true" />

export {
  Closed, Conflict, DatabaseChanged, Denied, DuplicateId, Invalid, NotFound, OutcomeUnknown, Park, Parked, Removed,
  SierraError, Unavailable, WaitTimeout,
} from "./errors.js";
export type { Group } from "./group.js";
export type { Projection } from "./projection.js";
export type { Reader } from "./read.js";
export { connect, type Store } from "./store.js";
export type * from "./types.js";
export type { Worker } from "./worker.js";
