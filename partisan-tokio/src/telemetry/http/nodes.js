"use strict";
// Tells nodes apart. Nothing here needs a browser.

const MAX_LABEL = 18;
const MAX_ANSWERING = 100;  // how many nodes behind one address are remembered

// The part before the `@`, and the labels of the host name. An IP address is one part.
const partsOf = (name) => name.split("@").flatMap((half) => /^[\d.]+$/.test(half) ? [half] : half.split("."));

// The first part that no other name has in its place, or else the parts that rule out all others.
function distinctParts(own, others) {
  const unique = own.find((part, at) => others.every((other) => other[at] !== part));
  return unique ?? own.filter((part, at) => {
    const before = others.length;
    others = others.filter((other) => other[at] === part);
    return others.length < before;
  }).join("…");
}

// Takes each short text that is unique, and the long one in place of the others.
const whereUnique = (short, long) =>
  short.map((text, at) => text && short.indexOf(text) === short.lastIndexOf(text) ? text : long[at]);

// A label for each name: `store-7` for `store@store-7.store.production.svc.cluster.local`.
function shortNames(names) {
  const parts = names.map(partsOf);
  const labels = whereUnique(parts.map((own) => distinctParts(own, parts.filter((other) => other !== own))), names);
  return whereUnique(labels.map((text) => text.length > MAX_LABEL ? `${text.slice(0, 8)}…${text.slice(-9)}` : text), labels);
}

// By name, the last state of each node that has answered. Behind a load balancer there are several.
const answering = new Map();

// Records a state. Returns the previous one of the same run of that node, since only its counters compare.
function swapState(state) {
  const previous = answering.get(state.name);
  answering.delete(state.name);
  answering.set(state.name, state);
  if (answering.size > MAX_ANSWERING) answering.delete(answering.keys().next().value);
  return previous?.incarnation === state.incarnation && previous.uptime_ms < state.uptime_ms ? previous : null;
}
