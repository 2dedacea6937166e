// Finds and saves the snapshots of a stream, which all models keep together in one other stream.
//
// If a model can apply erased events, any erasure may change its state. So its stored schema names the last erasure
// notice of the stream's key, and a snapshot with another one is outdated.

import { debug, keyWords } from "./client.js";
import { decodeState, encodeState } from "./codec.js";
import { Conflict, Denied, Invalid } from "./errors.js";
import { SNAPSHOT_TYPE, type Page } from "./events.js";
import * as limits from "./limits.js";
import type { Text } from "./link.js";
import { NOTICE_PREFIX, SNAPSHOT_PREFIX, snapshotStream, tenantOf, withTenant } from "./names.js";
import type { Scope } from "./scope.js";
import type { Version, Word } from "./types.js";
import { write, writeId } from "./write.js";

const AFTER_ERASURE = " after-erasure=";
const HEADER = ["stream_version", "event_name", "metadata"];

type Row = [version: number, type: Text, metadata: Buffer | null, payload?: Buffer | null];
type StreamInfo = { partition_key: Text; stream_version: number; last_event_id?: Text | null } | null;

/** The state of a stream after the event with this version and id. */
export interface Snapshot<S> {
  state: S;
  version: number;
  eventId?: string;
}

export class Snapshots<S> {
  /** The schema with which a snapshot is up to date. */
  schema: string;
  /** The model's newest snapshot, which can be outdated. */
  newest?: Snapshot<S> & { schema: string };
  readonly #stream: string;
  #version: Version = "empty";

  private constructor(
    private scope: Scope, private readonly source: string, stream: string,
    private readonly name: string, private readonly followsErasures: boolean,
  ) {
    this.#stream = stream;
    if (tenantOf(stream)) this.scope = { ...scope, key: undefined };
    this.schema = name;
  }

  /** Returns undefined if the stream cannot have snapshots, and the refusal if the user may not use them. */
  static async open<S>(
    scope: Scope, source: string, stream: string, name: string, followsErasures: boolean,
  ): Promise<Snapshots<S> | Denied | undefined> {
    if (Buffer.byteLength(stream) > limits.STREAM_BYTES_MAX) return undefined;
    const snapshots = new Snapshots<S>(scope, source, stream, name, followsErasures);
    try {
      if (followsErasures && !(await snapshots.#readLastErasure(scope, source))) return undefined;
      await snapshots.#readNewest();
      return snapshots;
    } catch (error) {
      if (!(error instanceof Denied)) throw error;
      debug("loading without a snapshot: %s", error.message);
      return error;
    }
  }

  async save({ state, version, eventId }: Snapshot<S>): Promise<void> {
    const { client } = this.scope;
    const stream = this.#stream;
    const problem = `failed to save a snapshot with the schema '${this.name}' in stream '${stream}'`;
    let payload;
    try {
      payload = encodeState(client.codec, this.name, state);
    } catch (error) {
      return client.warnings.once("state", this.name, problem, error);
    }
    try {
      const event = { stream, type: SNAPSHOT_TYPE, payload, metadata: `${version} ${eventId} ${this.schema}`, tags: [] };
      const send = (scope: Scope) =>
        write(scope, { id: writeId(), expected: new Map([[stream, this.#version]]), events: [event], timeout: 0 });
      await send(this.scope).catch((error: unknown) => {
        const other = isKeyMismatch(error) && otherScope(this.scope, this.source);
        if (!other) throw error;
        return send(other);
      });
    } catch (error) {
      // It is normal that another load is faster, that the user may only read, or that the tenant is closed.
      const isClosed = error instanceof Invalid && error.message.includes("is closed for writes");
      if (error instanceof Conflict || error instanceof Denied || isClosed) debug("failed to save a snapshot: %s", error.message);
      else client.logger.warn(problem, error);
    }
  }

  /** Returns false if the stream is empty. */
  async #readLastErasure({ client, key }: Scope, stream: string): Promise<boolean> {
    const options = { target: key ?? stream };
    try {
      const info = await client.request<StreamInfo>(["ESINFO", stream, ...keyWords(key)], options);
      if (!info) return false;
      const [found, tenant] = [`${info.partition_key}`, tenantOf(stream)];
      const isInTenant = tenant && found === client.layout.keyUuid(stream);
      const words = ["ESINFO", isInTenant ? withTenant(tenant, NOTICE_PREFIX + found) : NOTICE_PREFIX + found, "PARTITION_KEY", found];
      const notices = await client.request<StreamInfo>(words, options);
      if (notices) this.schema += `${AFTER_ERASURE}${notices.last_event_id ?? notices.stream_version}`;
      return true;
    } catch (error) {
      if (!(error instanceof Denied)) throw error;
      const problem = `the model '${this.name}' loads without snapshots, because it may not look for erasures`;
      client.warnings.once("esinfo", this.name, problem, `allow the user ESINFO, also on the streams ${NOTICE_PREFIX}*`);
      throw error;
    }
  }

  async #readNewest(): Promise<void> {
    const scanNewest = () => this.#scan(["+", "-", "COUNT", 1], "payload");
    const own = this.scope;
    let page = await scanNewest();
    const other = own.key !== undefined && isEmpty(page) && otherScope(own, this.source);
    if (other) {
      // The server refuses a key for a stream that exists under its default key.
      this.scope = other;
      if (isEmpty((page = await scanNewest()))) this.scope = own;
    }
    let [row] = page.events;
    this.#version = row?.[0] ?? (page.trimmed ? page.trimmed - 1 : "empty");
    if (row?.[3] && row[0] > 0 && !this.#headerOf(row)) {
      // An erased snapshot has no metadata, and the older ones may hold what was erased.
      const { events } = await this.#scan(["+", "-", "COUNT", limits.SNAPSHOT_SEARCH]);
      row = events.find((each) => !each[2]?.length || this.#headerOf(each));
      if (row?.[2]?.length) [row] = (await this.#scan([row[0], row[0]], "payload")).events;
    }
    const header = row && this.#headerOf(row);
    if (!header || !row?.[3]) return;
    const { client } = this.scope;
    try {
      const state = decodeState(client.codec, this.name, row[3]) as S | undefined;
      if (state !== undefined) this.newest = { ...header, state };
    } catch (error) {
      client.warnings.once("snapshot", this.name, `failed to decode the snapshot in stream '${this.#stream}'`, error);
    }
  }

  /** Returns undefined for the snapshot of another model. */
  #headerOf([, type, metadata]: Row): { version: number; eventId?: string; schema: string } | undefined {
    const [, version, eventId, schema] = /^(\d{1,15}) (\S+) (.*)/s.exec(`${metadata}`) ?? [];
    const isOwn = schema === this.name || (this.followsErasures && schema?.startsWith(this.name + AFTER_ERASURE));
    return isOwn && `${type}` === SNAPSHOT_TYPE ? { version: Number(version), eventId, schema: schema! } : undefined;
  }

  #scan(span: Word[], ...more: string[]): Promise<Page<Row>> {
    const { client, key } = this.scope;
    const words = ["ESCAN", this.#stream, ...span, ...keyWords(key), "FIELDS", HEADER.length + more.length, ...HEADER, ...more];
    return client.request(words, { target: key ?? this.#stream });
  }
}

/**
 * Returns the other scope in which the stream can have snapshots. A stream with its default key can be loaded with and
 * without `keyed`. Without it, the snapshots get the default key of their own stream.
 */
export function otherScope(scope: Scope, stream: string): Scope | undefined {
  const { client, key } = scope;
  const [own, events, snapshots] = [key ?? stream, stream, snapshotStream(stream)].map((it) => client.layout.keyText(it));
  return own === events && events !== snapshots ? { client, key: key === undefined ? stream : undefined } : undefined;
}

/**
 * Whether to send `command` for the snapshots that 0.8.0 kept outside a stream's tenant. A user who is limited to the
 * tenant would only get a denial, which the server logs. That is worth it if the stream's key shows that it is older
 * than tenants.
 */
export async function mayHaveOldSnapshots({ client, key }: Scope, stream: string, ...command: string[]): Promise<boolean> {
  const old = SNAPSHOT_PREFIX + stream;
  if (!tenantOf(stream) || Buffer.byteLength(old) > limits.STREAM_BYTES_MAX) return false;
  const maySend = async (words: string[]): Promise<boolean> => {
    try {
      return `${await client.request<Text>(["ACL", "DRYRUN", client.pool.addresses[0]!.username || "default", ...words])}` === "OK";
    } catch (error) {
      if (error instanceof Denied) return true; // This address has another user.
      throw error;
    }
  };
  if (await maySend([...command, old])) return true;
  const words = ["ESINFO", stream, ...keyWords(key)];
  const info = (await maySend(words)) && (await client.request<StreamInfo>(words, { target: key ?? stream }));
  return !!info && `${info.partition_key}` !== client.layout.keyUuid(stream);
}

function isEmpty(page: Page<Row>): boolean {
  return !page.events.length && !page.trimmed;
}

/** Whether the partition has the stream under another key. Reads do find such a stream. */
export function isKeyMismatch(error: unknown): boolean {
  return error instanceof Invalid && error.message.includes("partition key must be the same");
}
