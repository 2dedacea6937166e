// Erases a stream and its snapshots, or a tenant, and waits until no node has their content.

import { check, checkOptions } from "./checks.js";
import { keyWords, type Client } from "./client.js";
import { Denied, NotFound, Unavailable } from "./errors.js";
import { SNAPSHOT_TYPE, type Page } from "./events.js";
import { ERASE_MS, PAGE_EVENTS, POLL_MS, STREAM_BYTES_MAX } from "./limits.js";
import type { Text } from "./link.js";
import { SNAPSHOT_PREFIX, snapshotStream, tenantOf } from "./names.js";
import { idOf, keyName, tenantScope, type Scope } from "./scope.js";
import { isKeyMismatch, mayHaveOldSnapshots, otherScope } from "./snapshots.js";

const FIELDS = ["stream_version", "event_name", "event_id"];

type Reply = Partial<Record<"pending" | "skipped" | "unreadable" | "other_streams" | "unchecked_partitions", number>>;

interface Erasure {
  stream: string;
  reason?: string;
  /** The streams of snapshots that have other events too. */
  shared: Set<string>;
}

export async function erase(scope: Scope, name: string, options: { reason?: string }): Promise<void> {
  checkOptions(options, ["reason"]);
  const stream = idOf(scope, name);
  const { client } = scope;
  const erasure: Erasure = { stream, reason: options.reason, shared: new Set() };
  await repeat(client, `stream '${stream}'`, async () => {
    // The events go first, so that later loads cannot save another snapshot of them.
    const replies = [await send(scope, stream, ["STREAM", stream], options.reason)];
    const isOnly = !replies.some((reply) => reply.other_streams || reply.unchecked_partitions);
    if (tenantOf(stream)) {
      replies.push(...(await eraseSnapshots({ client }, snapshotStream(stream), erasure)));
      if (!(await mayHaveOldSnapshots(scope, stream, "EERASE", "STREAM"))) return replies;
    }
    replies.push(...(await eraseSnapshots(scope, SNAPSHOT_PREFIX + stream, erasure)));
    const left = replies.at(-1);
    // A store without a key may have saved the snapshots under the default key of their stream.
    if (isOnly && scope.key !== undefined && left?.other_streams) {
      left.other_streams = 0;
      replies.push(...(await eraseSnapshots({ client }, SNAPSHOT_PREFIX + stream, erasure)));
    }
    return replies;
  });
  for (const snapshots of erasure.shared) {
    const problem = `stream '${snapshots}' has events that are not snapshots, so those and any trimmed snapshots are not erased`;
    client.logger.warn(problem, `if they hold data of stream '${stream}', erase that stream too`);
  }
}

export async function eraseTenant(scope: Scope, name: string, options: { reason?: string }): Promise<void> {
  checkOptions(options, ["reason"]);
  check(scope.key === undefined && scope.tenant === undefined, "this store cannot erase a tenant: use the plain store");
  const target = keyName(tenantScope(scope, name));
  check(target, "the tenant is missing: pass its name");
  const attempt = async () => [await request(scope.client, ["ETENANT", "ERASE", name], target, options.reason)];
  await repeat(scope.client, `tenant '${name}'`, attempt);
}

async function repeat(client: Client, subject: string, attempt: () => Promise<Reply[]>): Promise<void> {
  for (let deadline; ; await client.pause(POLL_MS)) {
    const replies = await attempt();
    if (replies.some((reply) => reply.unreadable)) {
      const problem = `failed to erase corrupt events of ${subject}`;
      throw new Unavailable(`${problem}: repair the data, and repeat the call`, { code: "READERR" });
    }
    deadline ??= performance.now() + client.timeout;
    const isLate = performance.now() >= deadline;
    // Each command looks for streams of the same name again, so a retry can finish that check.
    if (!replies.some((reply) => reply.pending || (reply.unchecked_partitions && !isLate))) {
      for (const reply of replies.filter((it) => it.skipped || it.other_streams || it.unchecked_partitions)) {
        client.logger.warn(`data of ${subject} may remain; see the reply of EERASE`, reply);
      }
      return;
    }
    if (isLate) {
      const problem = `${subject} reads as erased, but the files of a node may still hold its content`;
      throw new Unavailable(`${problem}: check that all nodes are up, and repeat the call`);
    }
  }
}

async function eraseSnapshots(scope: Scope, snapshots: string, { stream, reason, shared }: Erasure): Promise<Reply[]> {
  if (Buffer.byteLength(snapshots) > STREAM_BYTES_MAX) return [];
  const other = otherScope(scope, stream);
  const replies = [];
  let count = 0; // This counts the streams with that name, under all keys.
  let erased = 0; // This counts those that are erased, as a whole or by id.
  for (const each of other ? [scope, other] : [scope]) {
    try {
      const ids = await idsIfShared(each, snapshots);
      if (!ids) {
        const { other_streams = 0, ...reply } = await send(each, snapshots, ["STREAM", snapshots], reason);
        replies.push(reply);
        count = Math.max(count, 1 + other_streams);
        erased++;
        continue;
      }
      erased++;
      shared.add(snapshots);
      while (ids.length) replies.push(await send(each, snapshots, ids.splice(0, PAGE_EVENTS), reason));
    } catch (error) {
      if (error instanceof Denied) {
        const remedy = `let the user append to '${snapshots}', and repeat the call`;
        throw new Denied(`erased the events, but not the snapshots (${error.message}): ${remedy}`, { code: error.code });
      }
      if (error instanceof NotFound) count = Math.max(count, Number(/but under (\d+) other/.exec(error.message)?.[1] ?? 0));
      else if (isKeyMismatch(error)) count = Math.max(count, 1);
      else throw error;
    }
  }
  return [...replies, { other_streams: Math.max(0, count - erased) }];
}

/**
 * Returns the ids of the snapshots if the application has events in their stream too. Otherwise the whole stream is
 * erased, because only that reaches trimmed snapshots.
 */
async function idsIfShared({ client, key }: Scope, stream: string): Promise<string[] | undefined> {
  const options = [...keyWords(key), "COUNT", PAGE_EVENTS, "FIELDS", FIELDS.length, ...FIELDS];
  const ids = [];
  let isShared = false;
  for (let start = 0; ; ) {
    let page: Page<[version: number, type: Text, id: Text]>;
    try {
      page = await client.request(["ESCAN", stream, start, "+", ...options], { target: key ?? stream });
    } catch (error) {
      // A user who may only erase must still get rid of the snapshots.
      if (error instanceof Denied && !isShared) return undefined;
      throw error;
    }
    for (const [version, type, id] of page.events) {
      start = version + 1;
      if (`${type}` === SNAPSHOT_TYPE) ids.push(`${id}`);
      else isShared = true;
    }
    if (!page.has_more) return isShared ? ids : undefined;
  }
}

function send({ client, key }: Scope, stream: string, events: string[], reason?: string): Promise<Reply> {
  return request(client, ["EERASE", ...events, ...keyWords(key)], key ?? stream, reason);
}

function request(client: Client, words: string[], target: string, reason?: string): Promise<Reply> {
  return client.request([...words, ...(reason === undefined ? [] : ["REASON", reason])], { target, block: ERASE_MS, use: "wait" });
}
