// Computes the state of a stream from its newest snapshot and the later events.
//
// A snapshot is used only if the stream has its event id at its version, or is trimmed exactly up to
// and including that event.

import { check } from "./checks.js";
import { Denied, Invalid, Removed } from "./errors.js";
import { decodeData } from "./events.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import { SNAPSHOT_PREFIX, snapshotStream } from "./names.js";
import { scan } from "./scan.js";
import { idOf, type Scope } from "./scope.js";
import { mayHaveOldSnapshots, otherScope, Snapshots, type Snapshot } from "./snapshots.js";
import type { AnyEvent, Loaded, Model } from "./types.js";

// Versions have no gaps, and each reply counts its trimmed events, so rows need no version.
const FIELDS = ["event_name", "payload"];
const FIELDS_WITH_ID = [...FIELDS, "event_id"];
const OR_READ = "or use read to get the remaining events";

export async function load<S, E extends AnyEvent>(scope: Scope, model: Model<S, E>, name: string): Promise<Loaded<S>> {
  const stream = idOf(scope, name);
  const isModel = typeof model?.initial === "function" && typeof model.evolve === "function";
  check(isModel, "a model needs the functions initial and evolve");
  check(model.erased === undefined || typeof model.erased === "function", "erased of a model must be a function");
  const { types, warnings } = scope.client;
  if (!types.detectsUnknown) {
    const problem = "a load passes events of every type to evolve, even those that it does not know";
    warnings.once("events", "", problem, "list the known types in `events` of connect, so that another one fails the load");
  }
  try {
    return await loadIn(scope, model, stream, snapshotStream(stream));
  } catch (error) {
    // Only a trim justifies the search in another place, which most loads would not need.
    const hasTrim = error instanceof Removed && (error.isTrimmed || model.erased !== undefined);
    if (!hasTrim || model.snapshot === undefined) throw error;
    const other = otherScope(scope, stream);
    if (!other && !(await mayHaveOldSnapshots(scope, stream, "ESCAN"))) throw error;
    const loaded = await loadIn(other ?? { ...scope, tenant: undefined }, model, stream, SNAPSHOT_PREFIX + stream);
    if (loaded.version === "empty") throw error; // The stream has a third key.
    return loaded;
  }
}

/** `saved` is the stream of the snapshots. */
async function loadIn<S, E extends AnyEvent>(scope: Scope, model: Model<S, E>, stream: string, saved: string): Promise<Loaded<S>> {
  const { warnings } = scope.client;
  const name = model.snapshot;
  const opened = name === undefined ? undefined : await Snapshots.open<S>(scope, stream, saved, name, model.erased !== undefined);
  const [snapshots, denied] = opened instanceof Denied ? [undefined, opened] : [opened];
  const newest = snapshots?.newest;
  const isOutdated = newest && newest.schema !== snapshots.schema;
  let start = isOutdated ? undefined : newest;
  let end;
  try {
    while (!(end = await replay(scope, model, stream, start, denied))) start = undefined;
  } catch (error) {
    // Only the outdated snapshot still has the effect of the trimmed events.
    if (!(isOutdated && error instanceof Removed && (end = await replay(scope, model, stream, newest)))) throw error;
    start = newest;
    snapshots.schema = newest.schema;
    const problem = `stream '${stream}' is trimmed, so the model '${name}' uses a snapshot that may be from before an erasure`;
    warnings.once("outdated", name!, problem, "its state can hold erased data. Erase the whole stream if that matters");
  }
  if (snapshots && end.version - (start?.version ?? -1) >= limits.SNAPSHOT_INTERVAL) await snapshots.save(end);
  return { state: end.state, version: end.version < 0 ? "empty" : end.version };
}

/** Applies the events after `start`. Returns undefined if it does not belong to the stream. */
async function replay<S, E extends AnyEvent>(
  scope: Scope, model: Model<S, E>, stream: string, start?: Snapshot<S>, denied?: Denied,
): Promise<Snapshot<S> | undefined> {
  let { state, version, eventId }: Snapshot<S> = start ?? { state: model.initial(), version: -1 };
  const fields = model.snapshot === undefined ? FIELDS : FIELDS_WITH_ID;
  const { client } = scope;
  for (; ; start = undefined) {
    const first = start ? version : version + 1;
    const options = [first, "+", "COUNT", limits.PAGE_EVENTS];
    const { events, trimmed = 0, has_more } = await scan<[Text, Buffer | null, Text?]>(scope, stream, options, fields);
    if (trimmed > (start ? 1 : 0)) {
      // An erasure of the stream also removes the snapshot that covered the trimmed events.
      if (events.length && events.every(([, payload]) => !payload)) throw erasedError(stream, first + trimmed, "");
      throw trimmedError(stream, model.snapshot, denied);
    }
    if (start && !trimmed) {
      const [, payload, id] = events.shift() ?? [];
      // With `erased`, the snapshot's schema says whether it is older than the erasure.
      if (!(payload || model.erased) || `${id}` !== eventId) return undefined;
    }
    for (const [name, payload, id] of events) {
      version++;
      eventId = id?.toString();
      const stored = name.toString();
      const type = client.types.newest(stored);
      if (!payload) {
        if (!model.erased) throw erasedError(stream, version, "give the model a function `erased`, ");
        state = model.erased(state, type);
        continue;
      }
      const data = decodeData(client.types, stream, version, stored, payload);
      if (data === undefined) {
        const problem = `version ${version} of stream '${stream}' has the unknown type '${type}'`;
        throw new Invalid(`${problem}: add it to \`events\` of connect, or to the codec`);
      }
      state = model.evolve(state, { type, data } as E);
    }
    if (!has_more) return { state, version, eventId };
  }
}

function erasedError(stream: string, version: number, advice: string): Removed {
  const remedy = `${advice}catch Removed and treat the entity as deleted, ${OR_READ}`;
  return new Removed(`version ${version} of stream '${stream}' is erased: ${remedy}`, { stream, isTrimmed: false });
}

function trimmedError(stream: string, snapshot?: string, denied?: Denied): Removed {
  let missing = snapshot === undefined ? "the model has no snapshots" : `no usable snapshot '${snapshot}' covers them`;
  if (denied) missing = `the user may not use its snapshots (${denied.message})`;
  const remedy = `${denied ? "grant that permission" : "load it with a model whose snapshot still exists"}, ${OR_READ}`;
  return new Removed(`stream '${stream}' has trimmed events, and ${missing}: ${remedy}`, { stream, isTrimmed: true });
}
