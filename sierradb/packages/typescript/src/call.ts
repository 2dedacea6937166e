// Sends commands for which the store has no method.

import { isUtf8 } from "node:buffer";
import { check, isPlain } from "./checks.js";
import type { Client } from "./client.js";
import type { Word } from "./types.js";

const STATEFUL = /^(AUTH|HELLO|RESET|QUIT|MULTI|EP?SUB|P?(UN)?SUBSCRIBE|CLIENT REPLY) /i;

export async function call(client: Client, words: readonly Word[]): Promise<unknown> {
  const [name = "", second] = words.slice(0, 2).map((word) => (word instanceof Uint8Array ? Buffer.from(word) : word));
  check(/^\S+$/.test(`${name}`), "pass the command's name, and then each of its arguments separately");
  const stateful = STATEFUL.exec(`${name} ${second} `)?.[1];
  check(!stateful, `${stateful} would change a shared connection: use node-redis for it`);
  return withStrings(await client.request(words, { once: true }));
}

function withStrings(reply: unknown): unknown {
  if (Buffer.isBuffer(reply)) return isUtf8(reply) ? reply.toString() : reply;
  if (Array.isArray(reply)) return reply.map(withStrings);
  if (!isPlain(reply)) return reply;
  return Object.fromEntries(Object.entries(reply as object).map(([name, value]) => [name, withStrings(value)]));
}
