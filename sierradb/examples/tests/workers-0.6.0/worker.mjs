// A worker loop for consumer groups. Copy this file into your application; it needs node-redis.
//
// See sierradb/docs/guide/consumer-groups.md.

import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient, ErrorReply, RESP_TYPES } from "redis";

const BLOCK_MS = 1000; // also the time that an idle worker needs to stop
const TIMEOUT_MS = 15_000;
const BACKOFF_MIN_MS = 50;
const BACKOFF_MAX_MS = 2000;
const TEMPORARY = /^(TRYAGAIN|CLUSTERDOWN|TIMEOUT|MISCONF|READERR|WRITEERR|ERR max number of clients)/;
// Payloads can be binary, and delivery numbers can exceed 2^53.
const typeMapping = { [RESP_TYPES.BLOB_STRING]: Buffer, [RESP_TYPES.NUMBER]: String };
// The fields that the server sends. To get others, add them here and to `toEvent`.
const FIELDS = ["partition_sequence", "stream_version", "stream_id", "event_name", "payload"];

/** A command was not retried, because the application is stopping. */
export class Stopped extends Error {}

/**
 * A connection to one of several nodes of a database, for one command at a time.
 *
 * An address is `host:port` or a `redis://` or `rediss://` URL. After a temporary failure, the command is sent to the
 * next address, so every command must be safe to send twice.
 */
export class Connection {
  isStopping = false;
  #urls;
  #index;
  #client;

  constructor(addresses, databaseId) {
    if (addresses.length === 0) throw new TypeError("at least one address is required");
    this.databaseId = databaseId;
    this.#urls = addresses.map((url) => (url.includes("://") ? url : `redis://${url}`));
    this.#index = Math.floor(Math.random() * addresses.length);
  }

  async call(...command) {
    const args = command.map((argument) => (Buffer.isBuffer(argument) ? argument : String(argument)));
    for (let delay = BACKOFF_MIN_MS; ; delay = Math.min(2 * delay, BACKOFF_MAX_MS)) {
      this.#client ??= this.#createClient(); // throws if the address is invalid
      const timer = setTimeout(() => this.close(), TIMEOUT_MS); // node-redis has no reply timeout
      try {
        return await this.#send(this.#client, args);
      } catch (error) {
        this.close();
        if (error instanceof ErrorReply && !TEMPORARY.test(error.message)) throw error;
        if (this.isStopping) throw new Stopped("stopping", { cause: error });
        console.error(`retrying ${args[0]}: ${error.message}`);
      } finally {
        clearTimeout(timer);
      }
      this.#index = (this.#index + 1) % this.#urls.length;
      await sleep((delay * (1 + Math.random())) / 2);
    }
  }

  close() {
    if (this.#client?.isOpen) this.#client.destroy();
    this.#client = undefined;
  }

  #createClient() {
    const client = createClient({ url: this.#urls[this.#index], RESP: 3, socket: { reconnectStrategy: false } });
    return client.on("error", () => {}); // the failed command reports the error
  }

  async #send(client, args) {
    if (!client.isOpen) {
      await client.connect();
      // A restored database reuses sequences and delivery numbers. It replies with INVALIDARG.
      const expected = this.databaseId ? ["DATABASE_ID", this.databaseId] : [];
      this.databaseId = (await client.sendCommand(["HELLO", "3", ...expected])).database_id;
    }
    return client.sendCommand(args, { typeMapping });
  }
}

function toEvent(batch, [sequence, version, streamId, eventName, payload]) {
  return {
    partition: Number(batch.partition),
    delivery: BigInt(batch.delivery),
    partitionSequence: Number(sequence),
    streamVersion: Number(version),
    streamId: streamId.toString(),
    eventName: eventName.toString(),
    payload: payload ?? Buffer.alloc(0),
    isErased: payload === null,
  };
}

/**
 * Passes the events of a group to a handler, in order within each partition.
 *
 * The handler can see an event more than once, and should take less than half of the group's lease for one event. If it
 * throws or rejects, the event's stream is parked.
 */
export class Worker {
  #connection;
  #group;
  #handler;
  #consumer;

  constructor(connection, group, handler, consumer = `${hostname()}-${randomUUID()}`) {
    this.#connection = connection;
    this.#group = group;
    this.#handler = handler;
    this.#consumer = consumer;
  }

  /** Makes `run` return after the current event. */
  stop() {
    this.#connection.isStopping = true;
  }

  /** Works until `stop`. Throws permanent errors, for example if the group is deleted. */
  async run() {
    try {
      const lease = Number((await this.#call("INFO")).lease);
      while (!this.#connection.isStopping) {
        const sent = performance.now(); // the lease starts no earlier than this
        const batch = await this.#call("READ", this.#consumer, "BLOCK", BLOCK_MS, "FIELDS", FIELDS.length, ...FIELDS);
        if (batch) await this.#handleBatch(batch, lease, sent);
      }
    } catch (error) {
      if (!(error instanceof Stopped)) throw error;
    }
  }

  async #handleBatch(batch, lease, renewed) {
    for (const row of batch.events) {
      const event = toEvent(batch, row);
      const sequence = event.partitionSequence;
      const now = performance.now();
      if (now - renewed > lease / 3) {
        if (!(await this.#report("ACK", batch, sequence))) return;
        renewed = now;
      }
      if (this.#connection.isStopping) return this.#report("RELEASE", batch, sequence);
      try {
        await this.#handler(event);
      } catch (error) {
        if (error instanceof Stopped) return this.#report("RELEASE", batch, sequence);
        console.error(`parking stream ${event.streamId} at version ${event.streamVersion}:`, error);
        return this.#report("PARK", batch, sequence, String(error).slice(0, 1000));
      }
    }
    return this.#report("ACK", batch, batch.next);
  }

  /** Sends ACK, RELEASE or PARK. Returns false if the lease is lost. */
  async #report(subcommand, batch, ...args) {
    try {
      await this.#call(subcommand, batch.partition, batch.delivery, ...args);
      return true;
    } catch (error) {
      if (!error.message.startsWith("NOTFOUND")) throw error;
      console.error(`abandoning a batch of group ${this.#group}: ${error.message}`);
      return false;
    }
  }

  #call(subcommand, ...args) {
    return this.#connection.call("EGROUP", subcommand, this.#group, ...args);
  }
}
