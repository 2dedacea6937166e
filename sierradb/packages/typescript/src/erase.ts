// Erases a stream and its snapshots, and waits until no node has their content.

import { checkName, checkOptions } from "./checks.js";
import { keyWords, type Scope } from "./client.js";
import { Denied, NotFound, Unavailable } from "./errors.js";
import { SNAPSHOT_PREFIX } from "./events.js";
import { ERASE_MS, POLL_MS, STREAM_BYTES_MAX } from "./limits.js";
import { isKeyMismatch, otherScope } from "./snapshots.js";

type Reply = Partial<Record<"pending" | "skipped" | "unreadable" | "other_streams" | "unchecked_partitions", number>>;

export async function erase(scope: Scope, stream: string, options: { reason?: string }): Promise<void> {
  checkOptions(options, ["reason"]);
  checkName("a stream's name", stream);
  const { client } = scope;
  for (let deadline; ; await client.pause(POLL_MS)) {
    // The events go first, so that later loads cannot save another snapshot of them.
    const replies = [await send(scope, stream, options.reason), ...(await eraseSnapshots(scope, stream, options.reason))];
    if (replies.some((reply) => reply.unreadable)) {
      const problem = `failed to erase corrupt events of stream '${stream}'`;
      throw new Unavailable(`${problem}: repair the data, and repeat the call`, { code: "READERR" });
    }
    deadline ??= performance.now() + client.timeout;
    const isLate = performance.now() >= deadline;
    // Each command looks for streams of the same name again, so a retry can finish that check.
    if (!replies.some((reply) => reply.pending || (reply.unchecked_partitions && !isLate))) {
      for (const reply of replies.filter((it) => it.skipped || it.other_streams || it.unchecked_partitions)) {
        client.logger.warn(`data of stream '${stream}' may remain; see the reply of EERASE`, reply);
      }
      return;
    }
    if (isLate) {
      const problem = `stream '${stream}' reads as erased, but the files of a node may still hold its content`;
      throw new Unavailable(`${problem}: check that all nodes are up, and repeat the call`);
    }
  }
}

async function eraseSnapshots(scope: Scope, stream: string, reason?: string): Promise<Reply[]> {
  const snapshots = SNAPSHOT_PREFIX + stream;
  if (Buffer.byteLength(snapshots) > STREAM_BYTES_MAX) return [];
  const other = otherScope(scope, stream);
  const replies = [];
  let count = 0; // This counts the streams with that name, under all keys.
  for (const each of other ? [scope, other] : [scope]) {
    try {
      const { other_streams = 0, ...reply } = await send(each, snapshots, reason);
      replies.push(reply);
      count = Math.max(count, 1 + other_streams);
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
  return [...replies, { other_streams: Math.max(0, count - replies.length) }];
}

function send({ client, key }: Scope, stream: string, reason?: string): Promise<Reply> {
  const words = ["EERASE", "STREAM", stream, ...keyWords(key), ...(reason === undefined ? [] : ["REASON", reason])];
  return client.request(words, { target: key ?? stream, block: ERASE_MS, use: "wait" });
}
