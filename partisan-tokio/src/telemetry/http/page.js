// Reads the state of the node every second and shows it. Texts come from other nodes, so they are only
// ever set as text.

const EVERY = 1000;
const PEERS_EVERY = 5000;  // for what the node must ask its peers
const MANY = 60;  // with more peers the overlay has thin lines and few names
const byId = (id) => document.getElementById(id);
const svg = (tag) => document.createElementNS("http://www.w3.org/2000/svg", tag);

let last = null;    // the state that is shown
let chosen = null;  // the name of the node that is chosen in the overlay
let order = [];     // the names of the nodes in the overlay, from the inside
let tree = [];      // the last answer for the overlay; its first row is the node that gave it
let seen = new Map();  // by name, to which neighbors a node passes broadcasts of this one on

// Characters that change the direction of all text behind them.
const OVERRIDES = /[\u202a-\u202e\u2066-\u2069]/g;

function setText(element, text) {
  const shown = text.replace(OVERRIDES, "\ufffd");
  if (element.textContent !== shown) element.textContent = shown;
}

// Sets attributes that differ, since browsers work on each one that is set.
function setAll(element, values) {
  for (const [name, value] of Object.entries(values)) {
    if (element.getAttribute(name) !== `${value}`) element.setAttribute(name, value);
  }
}

const count = (number) => number.toLocaleString("en");

function size(bytes) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  for (; bytes >= 1000 && unit < units.length - 1; unit++) bytes /= 1000;
  return `${unit && bytes < 10 ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

function span(ms) {
  if (ms < 1) return `${ms.toFixed(2)} ms`;
  if (ms < 1000) return `${ms.toFixed(ms < 10 ? 1 : 0)} ms`;
  const [seconds, minutes, hours] = [ms / 1000, ms / 60000, ms / 3600000].map(Math.floor);
  if (minutes < 1) return `${seconds} s`;
  if (hours < 1) return `${minutes} m ${seconds % 60} s`;
  return hours < 48 ? `${hours} h ${minutes % 60} m` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

// Makes `parent` have one child for each item, and updates each child. Children that stay keep the
// focus, the place of scrolling and selected text.
function each(parent, items, create, update) {
  while (parent.children.length > items.length) parent.lastElementChild.remove();
  while (parent.children.length < items.length) parent.append(create());
  items.forEach((item, at) => update(parent.children[at], item, at));
}

function fillTable(id, rows) {
  const row = () => document.createElement("tr");
  const cell = () => document.createElement("td");
  each(byId(id), rows, row, (line, cells) => each(line, cells, cell, setText));
}

function showNumbers(state) {
  const view = state.partial_view, isShort = state.peers.some((peer) => peer.missing);
  const known = view
    ? [["nodes in its view", count(view.active), isShort], ["other nodes that it knows", count(view.passive)]]
    : [["members, with this node", count(state.members)],
       ["others connected", `${count(state.connected)} of ${count(state.peers.length + state.more_peers)}`, isShort]];
  byId("partial").hidden = !view;
  const numbers = [
    ...known,
    ...(state.on_demand === null ? [] : [["sessions on demand", count(state.on_demand)]]),
    ["joins under way", count(state.joins)], ["up for", span(state.uptime_ms)],
    ["messages in mailboxes", count(state.mailboxes.reduce((sum, kind) => sum + kind.messages, 0))],
  ];
  showFigures(byId("numbers"), numbers);
}

function showChannels(state, previous) {
  const seconds = previous && (state.uptime_ms - previous.uptime_ms) / 1000;
  const before = (name) => previous?.channels.find((channel) => channel.name === name);
  const rate = (channel, key, show) => {
    const then = before(channel.name);
    return then ? `${show((channel[key] - then[key]) / seconds)}/s` : "…";
  };
  const whole = (number) => count(Math.round(number));
  fillTable("channels", state.channels.map((channel) => [
    channel.name, count(channel.connections), size(channel.queued),
    rate(channel, "sent_bytes", size), rate(channel, "sent_frames", whole),
    rate(channel, "received_bytes", size), rate(channel, "received_frames", whole),
  ]));
}

const condition = (peer) => peer.missing ? "down" : !peer.connected ? "apart" : peer.neighbor ? "neighbor" : "connected";
const conditionText = (peer) => ({ down: "not connected", apart: "no direct connection" })[condition(peer)] ?? condition(peer);
const encryption = (peer) => !peer.connected ? "" : peer.encrypted ? "yes" : "no";
const byName = new Intl.Collator("en", { numeric: true }).compare;  // store-2 before store-10
const roundTrip = (peer) => peer.round_trip_us === null ? "" : span(peer.round_trip_us / 1000);

function showPeers(state) {
  const wanted = byId("find").value.trim().toLowerCase();
  const found = state.sorted.filter((peer) => peer.name.toLowerCase().includes(wanted));
  fillTable("peers", found.map((peer) => [
    peer.name, conditionText(peer), encryption(peer), roundTrip(peer), size(peer.queued), count(peer.failures),
    peer.addresses.join(", "), peer.last_failure ?? "",
  ]));
  setText(byId("more"), state.more_peers ? `${count(state.more_peers)} more are not shown.` : "");
}

function showEvents(state) {
  const create = () => {
    const line = document.createElement("li");
    line.append(document.createElement("time"), document.createElement("span"));
    return line;
  };
  const now = Date.now();
  each(byId("events"), state.events, create, (line, event) => {
    // Whole seconds, rounded, so that the time of an event does not flicker.
    const at = new Date(Math.round((now - event.age_ms) / 1000) * 1000);
    setText(line.firstElementChild, at.toLocaleTimeString());
    setText(line.lastElementChild, event.text);
  });
}

// Finds by which way broadcasts of this node reach each other one: from whom, and after how many hops.
function findRoutes(me) {
  const routes = new Map([[me, { hops: 0 }]]);
  for (const [name, { hops }] of routes) {  // also visits what is added meanwhile
    for (const next of seen.get(name)?.eager ?? []) {
      if (!routes.has(next)) routes.set(next, { from: name, hops: hops + 1 });
    }
  }
  return routes;
}

// Sorts the peers into levels, from the inside: by hops, then those without a known way, then those that
// are not connected. `turn` is the place of a peer around the middle, from 0 to 1. Peers that receive
// broadcasts from the same node lie side by side.
function levelsOf(state, routes) {
  const levels = [], others = new Set(), down = [], next = new Map();
  for (const peer of state.sorted) {
    const route = routes.get(peer.name), node = { peer, ...route };
    if (peer.connected) others.add(node);
    else down.push({ peer });
    if (peer.connected && route) next.set(route.from, [...next.get(route.from) ?? [], node]);
  }
  let leaves = 0;
  const visit = (name) => {
    for (const node of next.get(name) ?? []) {
      const first = leaves;
      others.delete(node);
      (levels[node.hops - 1] ??= { nodes: [] }).nodes.push(node);
      visit(node.peer.name);
      if (leaves === first) leaves++;
      node.turn = (first + leaves) / 2;
    }
  };
  visit(state.name);
  for (const level of levels) {
    level.nodes.forEach((node) => node.turn /= leaves);
    level.step = 1 / leaves;
  }
  for (const nodes of [[...others], down].filter((nodes) => nodes.length)) {
    nodes.forEach((node, at) => node.turn = (at + (nodes === down ? 0 : 0.5)) / nodes.length);
    levels.push({ nodes, step: 1 / nodes.length });
  }
  return levels;
}

// Gives each peer its spot. A level takes as many rings as it needs to keep its nodes apart.
function arrange(state, routes) {
  const levels = levelsOf(state, routes), inner = 150;
  // A partial view leaves room for the nodes beyond it.
  const outer = state.partial_view ? 330 : 430;
  let gap = 100, end;
  do {
    gap *= 0.9;
    end = inner;
    for (const level of levels) {
      level.start = end;
      level.rings = Math.ceil(gap / (2 * Math.PI * end * level.step));
      end += level.rings * gap;
    }
  } while (end - gap > outer);
  const stretch = end - gap > inner ? (outer - inner) / (end - gap - inner) : 1;
  const shift = end - gap > inner ? 0 : outer - inner - 60;  // a single ring lies further outside
  for (const { nodes, start, rings, step } of levels) {
    nodes.forEach((node, at) => {
      const radius = inner + shift + (start + at % rings * gap - inner) * stretch;
      const angle = 2 * Math.PI * node.turn - Math.PI / 2;
      node.spot = { x: 500 + radius * Math.cos(angle), y: 500 + radius * Math.sin(angle) };
    });
  }
  return { nodes: levels.flatMap((level) => level.nodes), dot: Math.max(5, Math.min(18, gap * 0.36)) };
}

const ruler = document.createElement("canvas").getContext("2d");
const overlaps = (a, b) => Math.abs(a.x - b.x) * 2 < a.width + b.width && Math.abs(a.y - b.y) * 2 < a.height + b.height;

// Puts the label of each mark beside its dot, where it covers no dot and no other label. The first marks
// choose first. A label without such a place is left out, unless its mark is `urgent`.
function placeLabels(marks) {
  const style = getComputedStyle(byId("overlay")), height = parseFloat(style.fontSize) * 1.1;
  const taken = marks.map(({ spot, dot }) => ({ ...spot, width: 2 * dot, height: 2 * dot }));
  const labels = [];
  for (const { spot, dot, text, kind, urgent, wanted } of marks) {
    if (!wanted) continue;
    ruler.font = `${kind === "me" ? 700 : 400} ${style.fontSize} ${style.fontFamily}`;
    const width = ruler.measureText(text).width + 8;
    // Above or below, then beside, then at a corner; each first on the side away from the middle.
    const [h, v] = [spot.x < 500 ? -1 : 1, spot.y < 500 ? -1 : 1];
    const sides = [[0, v], [h, 0], [0, -v], [-h, 0], [h, v], [h, -v], [-h, v], [-h, -v]];
    const places = sides.map(([dx, dy]) => ({
      x: Math.max(width / 2, Math.min(1000 - width / 2, spot.x + dx * (width / 2 + (dy ? 0 : dot + 1)))),
      y: spot.y + dy * (height / 2 + dot + 1), width, height,
    }));
    const place = places.find((box) => !taken.some((other) => overlaps(box, other))) ?? (urgent && places[0]);
    if (!place) continue;
    taken.push(place);
    labels.push({ ...place, text, kind });
  }
  return labels;
}

// Names this node, the chosen one and those that are down, and the others unless there are very many.
function showLabels(nodes, dot, me) {
  const texts = shortNames([me, ...nodes.map(({ peer }) => peer.name)]);
  const others = nodes.map(({ peer, spot }, at) => ({
    spot, dot, text: texts[at + 1], kind: condition(peer), urgent: peer.name === chosen,
    wanted: peer.name === chosen || peer.missing || nodes.length <= MANY,
  }));
  others.sort((a, b) => b.urgent - a.urgent || (b.kind === "down") - (a.kind === "down"));
  const own = { spot: { x: 500, y: 500 }, dot: 22, text: texts[0], kind: "me", urgent: true, wanted: true };
  each(byId("labels"), placeLabels([own, ...others]), () => svg("text"), (label, { x, y, text, kind }) => {
    setAll(label, { x, y, class: kind });
    setText(label, text);
  });
}

// Under a partial view, the neighbors of peers that are no peers of this node: the overlay goes on there.
function showBeyond(nodes, state) {
  const drawn = new Set([state.name, ...order]), ends = [];
  for (const { peer, spot } of state.partial_view ? nodes : []) {
    const { eager = [], lazy = [], neighbors = 0 } = seen.get(peer.name) ?? {};
    const more = Math.min(12, neighbors - [...eager, ...lazy].filter((name) => drawn.has(name)).length);
    const outward = Math.atan2(spot.y - 500, spot.x - 500), step = Math.min(0.1, 4 / nodes.length / more);
    for (let at = 0; at < more; at++) {
      const angle = outward + (at - (more - 1) / 2) * step;
      ends.push([spot, { x: 500 + 470 * Math.cos(angle), y: 500 + 470 * Math.sin(angle) }]);
    }
  }
  const create = () => {
    const end = svg("g");
    end.append(svg("line"), svg("circle"));
    return end;
  };
  each(byId("beyond"), ends, create, ({ children: [line, circle] }, [from, to]) => {
    setAll(line, { x1: from.x, y1: from.y, x2: to.x, y2: to.y });
    setAll(circle, { cx: to.x, cy: to.y, r: 8 });
  });
  byId("beyond-key").hidden = !ends.length;
}

// Lines along which broadcasts of this node travel, and from the chosen node to its neighbors.
function showLinks(nodes, me) {
  const spots = new Map(nodes.map(({ peer, spot }) => [peer.name, spot])).set(me, { x: 500, y: 500 });
  const links = nodes.map(({ peer, from, spot }) => [from ? "tree" : condition(peer), spots.get(from ?? me), spot]);
  const { eager = [], lazy = [] } = seen.get(chosen) ?? {};
  for (const neighbor of [...eager, ...lazy].filter((name) => spots.has(name))) {
    links.push(["chosen", spots.get(chosen), spots.get(neighbor)]);
  }
  each(byId("links"), links.filter(([, from]) => from), () => svg("line"), (line, [kind, from, to]) => {
    setAll(line, { class: kind, x1: from.x, y1: from.y, x2: to.x, y2: to.y });
  });
}

function showOverlay(state) {
  const routes = findRoutes(state.name);
  const { nodes, dot } = arrange(state, routes);
  const peers = nodes.map(({ peer }) => peer);
  order = peers.map((peer) => peer.name);
  if (!order.includes(chosen)) chosen = null;
  setAll(byId("overlay"), { class: peers.length > MANY ? "crowded many" : peers.length > 12 ? "crowded" : "" });
  showLinks(nodes, state.name);
  showBeyond(nodes, state);
  showLabels(nodes, dot, state.name);

  const create = () => {
    const node = svg("g");
    node.setAttribute("role", "option");
    node.append(svg("circle"), svg("title"));
    return node;
  };
  each(byId("nodes"), peers, create, (node, peer, at) => {
    const [circle, title] = node.children;
    const { x, y } = nodes[at].spot;
    const isChosen = peer.name === chosen;
    setAll(node, {
      class: condition(peer), "aria-label": `${peer.name}, ${conditionText(peer)}`, "aria-selected": isChosen,
      // One stop for the tab key; the arrow keys lead to the others.
      tabindex: isChosen || (chosen === null && at === 0) ? 0 : -1,
    });
    setAll(circle, { cx: x, cy: y, r: dot });
    setText(title, peer.name);
  });
  showChosen(state, routes);
}

function showChosen(state, routes) {
  const peer = state.peers.find((peer) => peer.name === chosen);
  const hops = routes.get(chosen)?.hops;
  const facts = peer && [
    conditionText(peer), hops > 0 && `broadcasts arrive after ${hops} ${hops === 1 ? "hop" : "hops"}`,
    peer.connected && !peer.encrypted && "not encrypted", peer.round_trip_us !== null && `round trip ${roundTrip(peer)}`,
    `${size(peer.queued)} waiting`, ...peer.addresses, peer.last_failure,
  ];
  setText(byId("chosen"), peer ? `${peer.name}: ${facts.filter(Boolean).join(", ")}` : "");
}

function choose(at, focus) {
  if (!last || at < 0 || at >= order.length) return;
  chosen = order[at];
  showOverlay(last);
  if (focus) byId("nodes").children[at].focus();
}

const indexOf = (event) => {
  const node = event.target.closest("[role=option]");
  return node ? [...byId("nodes").children].indexOf(node) : -1;
};
byId("nodes").addEventListener("click", (event) => choose(indexOf(event), true));
byId("nodes").addEventListener("focusin", (event) => {
  if (order[indexOf(event)] !== chosen) choose(indexOf(event), false);
});
byId("nodes").addEventListener("keydown", (event) => {
  const at = indexOf(event), end = order.length - 1;
  const next = {
    ArrowRight: Math.min(at + 1, end), ArrowDown: Math.min(at + 1, end),
    ArrowLeft: Math.max(at - 1, 0), ArrowUp: Math.max(at - 1, 0), Home: 0, End: end,
  }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  choose(next, true);
});
byId("find").addEventListener("input", () => last && showPeers(last));

// `level` is "good", "warn" or "bad".
function showVerdict(level, text, concerns) {
  byId("verdict").className = `verdict ${level}`;
  setText(byId("health"), text);
  each(byId("concerns"), concerns, () => document.createElement("li"), setText);
}

function showHealth({ problem, concerns }) {
  if (problem) showVerdict("bad", `Not healthy: ${problem}`, concerns);
  else if (concerns.length) showVerdict("warn", "Needs attention", concerns);
  else showVerdict("good", "Healthy", []);
}

function protection(state) {
  if (!state.has_keys) return ", no secret and no encryption";
  const expires = state.certificate_expires;
  return expires === null ? "" : `, certificate valid until ${new Date(expires * 1000).toLocaleString()}`;
}

function show(state) {
  const previous = swapState(state);
  byId("several").hidden = answering.size < 2;
  seen = new Map(tree[0]?.name === state.name ? tree.map((node) => [node.name, node]) : []);
  state.sorted = [...state.peers].sort((a, b) =>
    b.missing - a.missing || b.connected - a.connected || byName(a.name, b.name));
  document.title = state.name;
  setText(byId("name"), state.name);
  const at = state.addresses.length ? ` at ${state.addresses.join(", ")}` : "";
  setText(byId("about"), `cluster ${state.cluster}${at}, incarnation ${state.incarnation}${protection(state)}`);
  showHealth(state);
  showNumbers(state);
  showApplication(state);
  showChannels(state, previous);
  showPeers(state);
  showEvents(state);
  showOverlay(state);
  fillTable("mailboxes", state.mailboxes.map((kind) =>
    [kind.kind, count(kind.mailboxes), count(kind.messages), size(kind.bytes)]));
  fillTable("failures", state.failures.map(([reason, times]) => [reason.replaceAll("_", " "), count(times)]));
  last = state;
}

async function repeat(path, take) {
  if (!document.hidden) {
    try {
      const answer = await fetch(path, { signal: AbortSignal.timeout(5000) });
      if (answer.ok) take(await answer.json());
    } catch {
      // `poll` tells that the node does not answer.
    }
  }
  setTimeout(repeat, PEERS_EVERY, path, take);
}

async function poll() {
  if (!document.hidden) {
    try {
      const answer = await fetch("state.json", { signal: AbortSignal.timeout(5000) });
      if (!answer.ok) throw new Error(`status ${answer.status}`);
      show(await answer.json());
    } catch (error) {
      showVerdict("bad", `The node does not answer (${error.message}). Below is its last known state.`, []);
    }
  }
  setTimeout(poll, EVERY);
}
poll();
repeat("overlay.json", (nodes) => tree = nodes);
