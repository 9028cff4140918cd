// Tests how the live page tells nodes apart: node --test partisan-tokio/tests/page.test.js
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { test } = require("node:test");

const source = readFileSync(`${__dirname}/../src/telemetry/http/nodes.js`, "utf8");
const { shortNames, swapState } = new Function(`${source}; return { shortNames, swapState };`)();

test("a label is the part of a name that differs", () => {
  const pods = Array.from({ length: 20 }, (_, number) => `store-${number}`);
  assert.deepEqual(shortNames(pods.map((pod) => `store@${pod}.store.production.svc.cluster.local`)), pods);
  assert.deepEqual(shortNames(["a@10.0.0.1", "a@10.0.0.2", "b@10.0.0.2"]), ["10.0.0.1", "a…10.0.0.2", "b"]);
  assert.deepEqual(shortNames(["alone@host"]), ["alone"]);
});

test("no two labels are the same", () => {
  const names = ["a", "a@b", "a.b", "b@a", "production-1-frankfurt-store", "production-2-frankfurt-store"];
  assert.equal(new Set(shortNames(names)).size, names.length);
});

test("rates compare only states of one run of one node", () => {
  const first = { name: "a", incarnation: 1, uptime_ms: 1000 };
  assert.equal(swapState(first), null);
  assert.equal(swapState({ name: "b", incarnation: 1, uptime_ms: 2000 }), null);
  assert.equal(swapState({ ...first, uptime_ms: 3000 }), first);
  assert.equal(swapState({ name: "a", incarnation: 2, uptime_ms: 4000 }), null);
});
