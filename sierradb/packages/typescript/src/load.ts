// Computes the state of a stream, and reads and saves its snapshots.
//
// A snapshot is used only if the stream has its event id at its version, or is trimmed exactly up to
// and including that event.

import { check, checkName } from "./checks.js";
import { debug, keyWords, type Scope } from "./client.js";
import { Conflict, Denied, Invalid, Removed } from "./errors.js";
import { decodeData, SNAPSHOT_PREFIX, SNAPSHOT_TYPE, type Page } from "./events.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import type { AnyEvent, Loaded, Model, Version } from "./types.js";
import { write, writeId } from "./write.js";

// Versions have no gaps, and each reply counts its trimmed events, so rows need no version.
const FIELDS = ["FIELDS", "2", "event_name", "payload"];
const FIELDS_WITH_ID = ["FIELDS", "3", "event_name", "payload", "event_id"];
const SNAPSHOT_FIELDS = ["FIELDS", "4", "stream_version", "event_name", "metadata", "payload"];
const IF_REMOVED = "catch Removed and treat the entity as deleted, or use read to get the remaining events";

interface Snapshot<S> {
  state: S;
  version: number;
  eventId?: string;
}

/** The stream that holds the snapshots of another one. */
interface Snapshots<S> {
  stream: string;
  schema: string;
  version: Version;
  newest?: Snapshot<S>;
}

export async function load<S, E extends AnyEvent>(scope: Scope, model: Model<S, E>, stream: string): Promise<Loaded<S>> {
  checkName("a stream's name", stream);
  const isModel = typeof model?.initial === "function" && typeof model.evolve === "function";
  check(isModel, "a model needs the functions initial and evolve");
  const schema = model.snapshot;
  const snapshots = schema === undefined ? undefined : await readSnapshots<S>(scope, SNAPSHOT_PREFIX + stream, schema);
  let start = snapshots?.newest;
  let end;
  while (!(end = await replay(scope, model, stream, start))) start = undefined;
  if (snapshots && end.version - (start?.version ?? -1) >= limits.SNAPSHOT_INTERVAL) await save(scope, snapshots, end);
  return { state: end.state, version: end.version < 0 ? "empty" : end.version };
}

/** Applies the events after `start`. Returns undefined if it does not belong to the stream. */
async function replay<S, E extends AnyEvent>(
  { client, key }: Scope, model: Model<S, E>, stream: string, start?: Snapshot<S>,
): Promise<Snapshot<S> | undefined> {
  let { state, version, eventId }: Snapshot<S> = start ?? { state: model.initial(), version: -1 };
  const fields = model.snapshot === undefined ? FIELDS : FIELDS_WITH_ID;
  const options = { target: key ?? stream };
  for (; ; start = undefined) {
    const first = start ? version : version + 1;
    const words = ["ESCAN", stream, first, "+", ...keyWords(key), "COUNT", limits.PAGE_EVENTS, ...fields];
    const { events, trimmed = 0, has_more } = await client.request<Page<[Text, Buffer | null, Text?]>>(words, options);
    if (trimmed > (start ? 1 : 0)) {
      throw new Removed(`stream '${stream}' has trimmed events that no usable snapshot covers: ${IF_REMOVED}`, { stream });
    }
    if (start && !trimmed) {
      const [, payload, id] = events.shift() ?? [];
      if (!payload || `${id}` !== eventId) return undefined;
    }
    for (const [name, payload, id] of events) {
      version++;
      if (!payload) throw new Removed(`version ${version} of stream '${stream}' is erased: ${IF_REMOVED}`, { stream });
      const type = name.toString();
      const data = decodeData(client.codec, stream, version, type, payload);
      if (data === undefined) {
        const problem = `version ${version} of stream '${stream}' has the unknown type '${type}'`;
        throw new Invalid(`${problem}: add it to \`events\` of connect, or to the codec`);
      }
      state = model.evolve(state, { type, data } as E);
      eventId = id?.toString();
    }
    if (!has_more) return { state, version, eventId };
  }
}

/** Returns undefined if the stream cannot be used. */
async function readSnapshots<S>({ client, key }: Scope, stream: string, schema: string): Promise<Snapshots<S> | undefined> {
  if (Buffer.byteLength(stream) > limits.STREAM_BYTES_MAX) return undefined;
  let page: Page<[number, Text, Buffer | null, Buffer | null]>;
  try {
    const words = ["ESCAN", stream, "+", "-", ...keyWords(key), "COUNT", "1", ...SNAPSHOT_FIELDS];
    page = await client.request(words, { target: key ?? stream });
  } catch (error) {
    if (!(error instanceof Denied)) throw error;
    debug("loading without a snapshot: %s", error.message);
    return undefined;
  }
  if (!page.events[0]) return { stream, schema, version: page.trimmed ? page.trimmed - 1 : "empty" };
  const [version, type, metadata, payload] = page.events[0];
  const [, covered, eventId, storedSchema] = /^(\d{1,15}) (\S+) (.*)/s.exec(`${metadata}`) ?? [];
  let newest;
  if (payload && `${type}` === SNAPSHOT_TYPE && storedSchema === schema) {
    try {
      const state = client.codec.decodeState(schema, payload) as S | undefined;
      if (state !== undefined) newest = { state, version: Number(covered), eventId };
    } catch (error) {
      client.logger.warn(`failed to decode the snapshot in stream '${stream}'`, error);
    }
  }
  return { stream, schema, version, newest };
}

async function save<S>(scope: Scope, { stream, schema, version }: Snapshots<S>, end: Snapshot<S>): Promise<void> {
  try {
    const payload = scope.client.codec.encodeState(schema, end.state);
    const event = { stream, type: SNAPSHOT_TYPE, payload, metadata: `${end.version} ${end.eventId} ${schema}`, tags: [] };
    await write(scope, { id: writeId(), expected: new Map([[stream, version]]), events: [event], timeout: 0 });
  } catch (error) {
    // It is normal that another load is faster, or that the user may only read.
    if (error instanceof Conflict || error instanceof Denied) debug("failed to save a snapshot: %s", error.message);
    else scope.client.logger.warn(`failed to save a snapshot in stream '${stream}'`, error);
  }
}
