// Translates filters to the arguments of a command.

import { check, checkOptions, many } from "./checks.js";
import type { Filter, Match } from "./types.js";

const KEYWORDS = { type: "NAME", prefix: "PREFIX", tags: "TAG" };
const MATCH = ["type", "prefix", "tags"] as const;
export const FILTER = [...MATCH, "anyOf"] as const;

/** Returns the arguments of each alternative. Other options in the same object are ignored. */
export function alternatives(filter: Filter): string[][] {
  const own = matchWords(filter);
  if (!("anyOf" in filter)) return [own];
  check(!own.length, "give either anyOf, or the fields type, prefix and tags");
  check(filter.anyOf?.length, "anyOf needs an array of one or more filters: omit it to match all events");
  const found = many(filter.anyOf).map((match) => {
    checkOptions(match, MATCH);
    return matchWords(match);
  });
  return found.every((words) => words.length) ? found : [[]];
}

export function filterWords(filter: Filter): string[] {
  return alternatives(filter).flatMap((words) => ["OR", ...words]).slice(1);
}

/** Refuses a field that is undefined, because a missing value must not select everybody's events. */
function matchWords(match: Match): string[] {
  return MATCH.filter((name) => name in match).flatMap((name) => {
    const values = many(match[name] ?? []);
    const isValid = values.length && values.every((value) => typeof value === "string");
    check(isValid, `${name} needs one or more strings: omit it to match all events`);
    return values.flatMap((value) => [KEYWORDS[name], value]);
  });
}
