// One connection of node-redis, and the translation of its errors.

import { createClient, ErrorReply, RESP_TYPES } from "@redis/client";
import type { Address } from "./address.js";
import { Conflict, Denied, DuplicateId, Invalid, NotFound, OutcomeUnknown, Unavailable } from "./errors.js";
import { TIMER_MAX_MS } from "./limits.js";
import type { Expect, Version } from "./types.js";

const WRONG_VERSION = /^current stream version is (\w+) but expected (\w+) for partition key \S+ and stream id (.*)/s;
const BROKEN_CONDITION = /^event (\d+) of partition /;
// DECRYPT_ERROR means a wrong signature, for example from an old CA with the same name.
const REFUSED_CERTIFICATE = /CERT|UNABLE_TO_VERIFY|UNKNOWN_CA|INVALID_CA|INVALID_PURPOSE|ALERT_DECRYPT_ERROR/;

/** A string in a reply. Bulk strings are buffers, because payloads can have any bytes. */
export type Text = string | Buffer;

export class Link {
  readonly #redis;
  // node-redis does not destroy a socket that is still connecting, which would keep the process alive.
  readonly #closing = new AbortController();
  #timer?: NodeJS.Timeout;
  #closedBecause?: string;

  constructor(readonly address: Address, connectTimeout: number) {
    // A silent reconnect would skip the check of the database id.
    const socket = { ...address.socket, connectTimeout, reconnectStrategy: false, signal: this.#closing.signal } as const;
    this.#redis = createClient({
      RESP: 3,
      username: address.username,
      password: address.password,
      socket,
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
      await this.#redis.connect();
      return await this.#redis.sendCommand(["HELLO", "3"]);
    } catch (error) {
      if (REFUSED_CERTIFICATE.test((error as NodeJS.ErrnoException).code ?? "")) {
        throw new Denied(`a certificate was refused (${error}): check caFile, certificateFile and the host name`);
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

  /** Closes the connection after this time, which fails its requests. It replaces an earlier limit. */
  expireIn(milliseconds: number): void {
    this.keep();
    this.#timer = setTimeout(() => this.close("timeout"), Math.min(milliseconds, TIMER_MAX_MS));
  }

  keep(): void {
    clearTimeout(this.#timer);
  }

  close(reason?: string): void {
    this.#closedBecause ??= reason;
    this.keep();
    this.#redis.destroy();
    this.#closing.abort();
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
    const advice = "Choose single if one write must span streams and one leader is enough, and otherwise the default";
    return new Invalid(`${text}. ${advice}. The rule is permanent: see sierradb/docs/guide/keys.md`, { code });
  }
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
