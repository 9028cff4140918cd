// The part of the page that shows the application: keyed servers, mailboxes, topics, groups and leases.
// Their names are the application's text, so they too are only ever set as text.

const SHARDS = 256;
const MAX_KEYS = 5;
const COLORS = 8;  // the classes color-0 and so on; with more nodes they repeat
const ROLES = { host: "takes shards", "cut-off": "no majority", client: "only calls", leaving: "leaving" };
const DETAILS = [["shards moving", "moving"], ["shards moved", "moves"], ["waits for votes", "vote_waits"], ["crashes", "crashes"]];

let holders = [];  // what each node has said about its shards

// As `fillTable`. Each row has its cells and a class.
function fillRows(body, rows) {
  each(body, rows, () => document.createElement("tr"), (line, [cells, kind]) => {
    line.className = kind || "";
    each(line, cells, () => document.createElement("td"), setText);
  });
  body.parentElement.hidden = !rows.length;
}

// Each figure has a name, a value, and whether it needs attention.
function showFigures(list, figures) {
  const create = () => {
    const box = document.createElement("div");
    box.append(document.createElement("dt"), document.createElement("dd"));
    return box;
  };
  each(list, figures, create, (box, [name, value, needsAttention]) => {
    box.className = needsAttention ? "warn" : "";
    setText(box.firstElementChild, name);
    setText(box.lastElementChild, value);
  });
}

// The sum of a value over all nodes, as text. It is only a lower bound if a node has not told its value.
function total(values, seesAll) {
  const told = values.filter((value) => value !== undefined);
  const sum = told.reduce((sum, value) => sum + value, 0);
  if (seesAll && told.length === values.length) return count(sum);
  return sum ? `at least ${count(sum)}` : "none seen";
}

// `sees` says whether this node knows all hosts, and whether it knows all callers.
function showKind(card, keyed, me, sees) {
  const told = holders.filter((row) => row.kind === keyed.kind && row.node !== me);
  const byNode = new Map([...told.map((row) => [row.node, row]), [me, keyed]]);
  const routers = [...keyed.routers].sort((a, b) => byName(a.node, b.node));
  const nodes = routers.map((router, at) => ({ ...router, color: `color-${at % COLORS}`, has: byNode.get(router.node) }));
  const values = (value) => nodes.map(({ has }) => has && value(has));
  const sum = (value) => total(values(value), sees.hosts);
  const calls = (value) => total(values(value), sees.callers);
  const isAny = (value) => nodes.some(({ has }) => has && value(has) > 0);
  const waiting = (has) => has.waiting, hosts = nodes.filter((node) => node.role === "host").length;
  const answered = nodes.filter(({ has }) => has).length;
  setText(card.querySelector("h2 bdi"), keyed.kind);
  showFigures(card.querySelector("dl"), [
    ["servers", sum((has) => has.servers)], ["nodes take shards", total([hosts], sees.hosts), !hosts],
    ["shards in use", `${sum((has) => has.shards.length)} of ${SHARDS}`],
    ["calls waiting", calls(waiting), isAny(waiting)], ["calls succeeded", calls((has) => has.calls?.succeeded)],
    ["calls failed", calls((has) => has.failed), isAny((has) => has.calls?.failing.length)],
    ["calls canceled", calls((has) => has.calls?.canceled)],
    ...DETAILS.map(([name, key]) => [name, sum((has) => has.details?.[key])]),
    ["nodes answered", `${count(answered)} of ${count(nodes.length)}`, answered < nodes.length],
  ]);
  showKeys(card, nodes);
  const owners = Array(SHARDS).fill(null);
  for (const node of nodes) node.has?.shards.forEach((shard) => owners[shard] = node);
  each(card.querySelector(".shards"), owners, () => document.createElement("i"), (cell, owner, shard) =>
    setAll(cell, { class: owner?.color ?? "", title: `shard ${shard}: ${owner?.node ?? "not in use"}` }));
  fillRows(card.querySelector(".hosts"), nodes.map(({ node, role, proposed, color, has }) => [[
    node === me ? `${node} (this node)` : node, has?.details?.is_drained ? "drained" : ROLES[role] ?? role,
    ...has ? [has.shards.length, has.servers, has.waiting, has.failed].map(count) : Array(4).fill("?"), count(proposed),
    ...DETAILS.map(([, key]) => has?.details ? count(has.details[key]) : "?"),
    has?.behind ? `${has.behind.name ?? has.behind.label} (${count(has.behind.messages)})` : "",
  ], `${color} ${role === "cut-off" ? "warn" : ""}`]));
}

// The failing and the slowest keys of the last minute, over all nodes.
function showKeys(card, nodes) {
  const top = (list, value) => nodes.flatMap(({ node, has }) => (has?.calls?.[list] ?? []).map((row) => ({ ...row, node })))
    .sort((a, b) => value(b) - value(a)).slice(0, MAX_KEYS);
  const millis = ({ duration }) => Math.round(duration.secs * 1e3 + duration.nanos / 1e6);
  fillRows(card.querySelector(".failing"),
    top("failing", (row) => row.failed).map((row) => [[row.key, row.node, count(row.failed), row.error], "warn"]));
  fillRows(card.querySelector(".slowest"), top("slowest", millis).map((row) => [[row.key, row.node, `${count(millis(row))} ms`]]));
}

function showFullest({ fullest }, behind) {
  byId("idle").hidden = fullest.length > 0;
  fillRows(byId("fullest"), fullest.map((row, at) => [[
    row.name === null ? row.label : `${row.name} (${row.label})`, row.process ? `#${row.process.serial}` : "",
    count(row.messages) + (row.is_full ? ", full" : ""),
  ], behind[at] && "warn"]));
}

function showTopics(topics, recent) {
  showFigures(byId("topic-figures"), [
    ["in the cluster", count(topics.counts.topics)], ["subscribers here", count(topics.counts.subscribers)],
    ["published here", count(topics.published)], ["missed here", count(topics.missed), recent.includes(true)],
    ["waiting here", count(topics.waiting)],
  ]);
  fillRows(byId("losses"), topics.losses.map((loss, at) => [
    [loss.name, count(loss.missed), count(loss.gaps), loss.age.secs ? `${span(loss.age.secs * 1000)} ago` : "now"],
    recent[at] && "warn",
  ]));
  fillRows(byId("topics"), topics.largest.map((topic) => [[topic.name, count(topic.subscribers)]]));
}

function showGroups({ counts, largest }) {
  showFigures(byId("group-figures"), [
    ["in the cluster", count(counts.groups)], ["members", count(counts.members)], ["members here", count(counts.local_members)],
  ]);
  fillRows(byId("groups"), largest.map((group) => [[group.name, count(group.members), count(group.nodes)]]));
}

function showLeases({ voters, is_starting, held, waiting }, hasMajority, me) {
  const connected = voters.filter((voter) => voter.is_connected).length;
  showFigures(byId("lease-figures"), [
    ["majority", hasMajority ? "yes" : "no", !hasMajority],
    ["voters connected", `${connected} of ${voters.length}`, connected < voters.length],
    ["held here", count(held)], ["requests waiting", count(waiting)],
  ]);
  const state = ({ node, is_connected }) =>
    node !== me ? (is_connected ? "connected" : "not connected") : is_starting ? "this node, starting" : "this node";
  fillRows(byId("voters"), [...voters].sort((a, b) => byName(a.node, b.node))
    .map((voter) => [[voter.node, state(voter)], !voter.is_connected && "warn"]));
}

function showApplication({ name, overview, verdicts, members, connected, partial_view, knows_all_hosts }) {
  const seesAll = !partial_view && connected + 1 >= members;
  const sees = { hosts: seesAll || knows_all_hosts, callers: seesAll };
  const { mailboxes, topics, groups, leases, keyed } = overview;
  // Without any of these, the overlay comes first.
  byId("application").classList.toggle("unused", !(topics || groups || leases || keyed.length));
  each(byId("kinds"), keyed, () => byId("kind").content.firstElementChild.cloneNode(true),
    (card, kind) => showKind(card, { ...kind, behind: mailboxes.fullest[verdicts.behind.indexOf(true)] }, name, sees));
  showFullest(mailboxes, verdicts.behind);
  for (const [id, part] of [["topics-card", topics], ["groups-card", groups], ["leases-card", leases]]) byId(id).hidden = !part;
  if (topics) showTopics(topics, verdicts.recent);
  if (groups) showGroups(groups);
  if (leases) showLeases(leases, verdicts.has_majority, name);
}

repeat("shards.json", (rows) => holders = rows);
