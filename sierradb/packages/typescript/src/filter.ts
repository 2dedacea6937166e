// Translates filters to the arguments of a command, and matches events as the server does.

import { check, checkOptions, many } from "./checks.js";
import { NOTICE_TYPE, type EventTypes } from "./event-types.js";
import type { Filter, Match } from "./types.js";

const KEYWORDS = { type: "NAME", prefix: "PREFIX", tags: "TAG" };
const MATCH = ["type", "prefix", "tags"] as const;
export const FILTER = [...MATCH, "anyOf"] as const;

/** One alternative of a filter. An empty list matches everything. */
export type Alternative = Record<(typeof MATCH)[number], string[]>;

/** Widens each type to its family. Other options in the same object are ignored. */
export function alternatives(types: EventTypes, filter: Filter): Alternative[] {
  const own = toAlternative(types, filter);
  if (!("anyOf" in filter)) return [own];
  check(!wordsOf(own).length, "give either anyOf, or the fields type, prefix and tags");
  check(filter.anyOf?.length, "anyOf needs an array of one or more filters: omit it to match all events");
  const found = many(filter.anyOf).map((match) => {
    checkOptions(match, MATCH);
    return toAlternative(types, match);
  });
  return found.every((each) => wordsOf(each).length) ? found : [own];
}

export function filterWords(types: EventTypes, filter: Filter): string[] {
  return alternatives(types, filter).flatMap((each) => ["OR", ...wordsOf(each)]).slice(1);
}

export function wordsOf(alternative: Alternative): string[] {
  return MATCH.flatMap((name) => alternative[name].flatMap((value) => [KEYWORDS[name], value]));
}

export function matches({ type, prefix, tags }: Alternative, event: { type: string; stream: string; tags: string[] }): boolean {
  return (
    (!type.length || type.includes(event.type)) &&
    (!prefix.length || prefix.some((each) => event.stream.startsWith(each))) &&
    tags.every((tag) => event.tags.includes(tag))
  );
}

/** Returns a type that an alternative of the server's filter lacks, although it has another one of that family. */
export function missingType(types: EventTypes, words: string[]): string | undefined {
  const lists: string[][] = [[]];
  for (let index = 0; index < words.length; index++) {
    const keyword = words[index];
    if (keyword === "OR") lists.push([]);
    else if (keyword === "NAME") lists.at(-1)!.push(words[++index]!);
    else if (keyword !== "NOPAYLOAD") index++;
  }
  return lists.flatMap((list) => list.flatMap((type) => types.family(type)).filter((type) => !list.includes(type)))[0];
}

function toAlternative(types: EventTypes, match: Match): Alternative {
  const type = valuesOf(match, "type").flatMap((each) => types.family(each));
  const [prefix, tags] = [valuesOf(match, "prefix"), valuesOf(match, "tags")];
  const excludesNotices = tags.length || (type.length && !type.includes(NOTICE_TYPE));
  if (excludesNotices && prefix.some((each) => each.startsWith(`${NOTICE_TYPE}.`))) {
    const problem = `a filter has the prefix ${NOTICE_TYPE}., but its types or tags exclude erasure notices`;
    types.warnings.once("notices", "", problem, "give that prefix an alternative of its own in anyOf");
  }
  return { type: [...new Set(type)], prefix, tags };
}

/** Refuses a field that is undefined, because a missing value must not select everybody's events. */
function valuesOf(match: Match, name: keyof Match): string[] {
  if (!(name in match)) return [];
  const values = many(match[name] ?? []);
  const isValid = values.length && values.every((value) => typeof value === "string");
  check(isValid, `${name} needs one or more strings: omit it to match all events`);
  return [...values];
}
