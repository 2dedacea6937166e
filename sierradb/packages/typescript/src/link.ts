// One connection of node-redis, and the translation of its errors.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { Socket } from "node:net";
import { ErrorReply, RedisClient, RESP_TYPES } from "@redis/client";
import type { Address } from "./address.js";
import { Conflict, DatabaseChanged, Denied, DuplicateId, Invalid, NotFound, OutcomeUnknown, Unavailable } from "./errors.js";
import { KEEP_ALIVE_MS, SILENCE_STEP_MAX_MS, SILENCE_STEP_MS } from "./limits.js";
import type { Expect, Version } from "./types.js";

const WRONG_VERSION = /^current stream version is (\w+) but expected (\w+) for partition key \S+ and stream id (.*)/s;
const BROKEN_CONDITION = /^event (\d+) of partition /;
// DECRYPT_ERROR means a wrong signature, for example from an old CA with the same name.
const REFUSED_CERTIFICATE = /CERT|UNABLE_TO_VERIFY|UNKNOWN_CA|INVALID_CA|INVALID_PURPOSE|ALERT_DECRYPT_ERROR/;

// The `createClient` of node-redis builds a new class whenever the address changes, which takes tens of milliseconds.
const PROTOCOL = { RESP: 3 } as const;
const createClient = RedisClient.factory(PROTOCOL);

/** A string in a reply. Bulk strings are buffers, because payloads can have any bytes. */
export type Text = string | Buffer;

/** Learns for how many milliseconds a connection has been silent. */
export type Watcher = (silence: number) => void;

/** One of the two sides has refused the other's certificate. */
export class CertificateRefused extends Denied {}

export class Link {
  /** The `peer_id` of the node. */
  peer = "";
  /** For how many milliseconds the current use has seen no traffic. */
  silence = 0;
  /** Whether the connection was closed for its silence. */
  wasSilent = false;
  /** Whether the connection is closed once its requests have ended. */
  isRetired = false;
  readonly #redis;
  // node-redis does not destroy a socket that is still connecting, which would keep the process alive.
  readonly #closing = new AbortController();
  /** The TCP socket, also with TLS. Only it shows the progress of a large request or reply. */
  #socket?: Socket & { _handle?: { writeQueueSize?: number } | null };
  #timer?: NodeJS.Timeout;
  #closedBecause?: string;

  constructor(readonly address: Address) {
    if (address.socket.tls) this.#socket = new Socket({ signal: this.#closing.signal }).on("error", () => {});
    // A silent reconnect would skip the check of the database id.
    const options = { socket: this.#socket, connectTimeout: 0, reconnectStrategy: false, signal: this.#closing.signal } as const;
    this.#redis = createClient({
      ...PROTOCOL,
      username: address.username,
      password: address.password,
      socket: { ...address.socket, ...options },
      disableOfflineQueue: true,
      // These two would send commands that a limited user is denied.
      disableClientInfo: true,
      maintNotifications: "disabled",
      commandOptions: { timeout: 0, typeMapping: { [RESP_TYPES.BLOB_STRING]: Buffer } },
    });
    // Pending commands get the same error. Without a listener, it would end the process.
    this.#redis.on("error", () => {});
  }

  get isOpen(): boolean {
    return this.#redis.isReady;
  }

  async open(): Promise<Record<string, Text>> {
    try {
      await this.#connect();
      const hello = await this.#redis.sendCommand<Record<string, Text>>(["HELLO", "3"]);
      this.peer = `${hello.peer_id}`;
      return hello;
    } catch (error) {
      if (REFUSED_CERTIFICATE.test((error as NodeJS.ErrnoException).code ?? "")) {
        const problem = `a certificate was refused at ${this.address.name} (${error})`;
        throw new CertificateRefused(`${problem}: check caFile, certificateFile and the host name`);
      }
      throw error instanceof ErrorReply ? fromReply(error.message) : new Unavailable(this.#describe(error));
    }
  }

  send<T>(words: readonly Text[]): Promise<T> {
    return this.#redis.sendCommand<T>(words).catch((error: unknown) => {
      if (!(error instanceof ErrorReply)) throw new OutcomeUnknown(this.#describe(error));
      if (error.message.startsWith("ERR Protocol error")) this.close("the server has refused another request");
      throw fromReply(error.message);
    });
  }

  /** Closes the connection after this much silence in both directions. It replaces an earlier limit. */
  watch(limit: number, watcher?: Watcher): void {
    this.unwatch();
    this.silence = 0;
    const step = Math.min(SILENCE_STEP_MS, limit);
    let received = this.#socket?.bytesRead ?? 0;
    let unsent = 0;
    let checkedAt = performance.now();
    this.#timer = setInterval(() => {
      const now = performance.now();
      // Timers run before sockets are read, so a reply may be waiting behind a blocked event loop.
      this.silence += Math.min(now - checkedAt, SILENCE_STEP_MAX_MS, limit / 2);
      checkedAt = now;
      // Node.js has no public count of the bytes that the kernel has yet to accept.
      const [bytesRead, queued] = [this.#socket?.bytesRead ?? 0, this.#socket?._handle?.writeQueueSize ?? 0];
      if (bytesRead !== received || queued !== unsent) [received, unsent, this.silence] = [bytesRead, queued, 0];
      if (this.silence >= limit) this.giveUp("timeout");
      else watcher?.(this.silence);
    }, step);
  }

  unwatch(): void {
    clearInterval(this.#timer);
  }

  /** Closes a connection that is silent, which fails its requests. */
  giveUp(reason: string): void {
    this.wasSilent = true;
    this.close(reason);
  }

  close(reason?: string): void {
    this.#closedBecause ??= reason;
    this.unwatch();
    this.#redis.destroy();
    this.#closing.abort();
  }

  /** node-redis hides its socket, and accepts another one only for TLS. Node.js announces a plain one. */
  async #connect(): Promise<unknown> {
    if (this.#socket) {
      const { port, host } = this.address.socket;
      // A connecting socket can change its handle when it tries the next IP address, so TLS must not have it yet.
      await once(this.#socket.setNoDelay().setKeepAlive(true, KEEP_ALIVE_MS).connect(port, host), "connect");
      return this.#redis.connect();
    }
    const remember = (message: unknown): unknown => (this.#socket = (message as { socket: Socket }).socket);
    subscribe("net.client.socket", remember);
    try {
      return this.#redis.connect();
    } finally {
      unsubscribe("net.client.socket", remember);
    }
  }

  #describe(error: unknown): string {
    const { message, code } = error as NodeJS.ErrnoException;
    return `no reply from ${this.address.name}: ${this.#closedBecause ?? (message || code)}`;
  }
}

function fromReply(reply: string): Error {
  const [code = ""] = reply.split(" ", 1);
  const text = reply.slice(code.length + 1);
  if (code === "WRONGVER") return conflict(text);
  if (code === "DUPEVENT") return new DuplicateId(text, { code });
  if (code === "NOTFOUND") return new NotFound(text, { code });
  if (code === "TIMEOUT") return new OutcomeUnknown(text, { code });
  if (/^(NOAUTH|WRONGPASS|NOPERM)$/.test(code)) return new Denied(text, { code });
  if (code === "INVALIDARG" && text.includes("have different keys, but a write")) {
    return new Invalid(`${text}. If you have no tenants, use one: call store.tenant(name)`, { code });
  }
  if (code === "INVALIDARG" && /^the position \w+ is beyond the events/.test(text)) {
    return new DatabaseChanged(`${text}. Rebuild what was derived from the events, and connect again`, { code });
  }
  // Room appears only after the delivery has ended.
  if (code === "TRYAGAIN" && text.includes("parked streams: use EGROUP RETRY")) return new Invalid(text, { code });
  const isTemporary = /^(TRYAGAIN|CLUSTERDOWN|MISCONF|READERR|WRITEERR|ERR max number of clients)\b/.test(reply);
  return isTemporary ? new Unavailable(text, { code }) : new Invalid(text, { code });
}

function conflict(text: string): Conflict {
  const [, actual, expected, stream] = WRONG_VERSION.exec(text) ?? [];
  if (actual && expected) {
    const version = (word: string): Version => (/^\d/.test(word) ? Number(word) : "empty");
    const wanted: Expect = expected === "exists" ? expected : version(expected);
    return new Conflict(text, { stream, expected: wanted, actual: version(actual) });
  }
  const broken = BROKEN_CONDITION.exec(text);
  return new Conflict(text, broken ? { sequence: Number(broken[1]) } : {});
}
