// The panel that a click on a machine or an item opens. `subject` is its kind and name, or null while it is closed.
let subject = null;

const showPanel = ({ verdict, tone, lines = [], parts = [], atRisk = [] }) => {
  say("detail-verdict", verdict, tone);
  say("detail-text", listed(lines, "\n"));
  fill(at("part-rows"), parts, (part) => `${part.region} ${part.index}`, partCells);
  fill(at("risk-rows"), atRisk, (cells) => JSON.stringify(cells[0]), (cells) => cells);
  const events = (known.log ?? []).filter((line) => line.about === subject.name);
  at("detail-log").replaceChildren(...events.reverse().map(logLine));
};

const replicaWords = ({ node_id, state }) => (state === "reachable" ? node_id : `${node_id} (${state})`);

const partCells = (part) => [
  { label: "Extent", text: `extent ${part.index}`, more: part.region === subject.name ? "" : part.region },
  { label: "Condition", text: part.condition, tone: toneOf(part.condition) },
  { label: "Stored on", text: part.replicas.map(replicaWords).join(", ") || "no machine" },
  { label: "Size", text: size(part.size_bytes), number: true },
];

const attachmentWords = ({ mode, holder, reported, compressed }) => listed([
  `Attached ${mode} by ${holder}`,
  reported && `${size(reported.resident_bytes)} local`,
  compressed && `${size(compressed.size_bytes)} compressed into ${size(compressed.memory_bytes)}`,
  compressed && `${size(compressed.away_bytes)} remote`,
  reported && `${many(reported.remote_faults, "fault")} took ${(reported.remote_fault_us_sum / 1e6).toFixed(1)} s`,
]) + ".";

const showItem = ({ item, attachments, parts, part_count }) => showPanel({
  verdict: listed([item.condition, item.reason], ": "),
  tone: toneOf(item.condition),
  lines: [
    `Kind: ${listed([item.kind, item.description])}. Size: ${size(item.size_bytes)}.`,
    `It holds ${size(item.held_bytes)} of the pool, with ${many(item.replicas, "replica")}.`,
    `Owner: ${item.owner ?? "not reported"}. Age: ${duration(item.age_ms)}. Last use: ${lastUse(item)}.`,
    ...(attachments.length ? attachments.map(attachmentWords) : ["No program has it attached."]),
    parts.length < part_count && `The worst ${count(parts.length)} of ${count(part_count)} extents are listed.`,
  ],
  parts,
});

const showRisk = (risk) => {
  const items = risk.items.map((item) => [
    { label: "At risk", text: item.name, opens: "item" },
    { label: "Size", text: size(item.size_bytes), number: true },
  ]);
  const objects = risk.objects.map((name) => [
    { label: "At risk", text: name, more: "object" },
    { label: "Size", text: ABSENT, number: true },
  ]);
  const atRisk = [...items, ...objects];
  const total = risk.item_count + risk.object_count;
  const node = known.nodes.find((one) => one.id === risk.node_id);
  showPanel({
    verdict: risk.summary,
    tone: toneOf(risk.verdict),
    lines: [
      node && `It is ${node.status}, and stores ${size(node.held_bytes)} of items.`,
      atRisk.length < total && `The first ${count(atRisk.length)} of ${count(total)} are listed.`,
    ],
    atRisk,
  });
};

const PANELS = {
  item: { path: (name) => `item?${new URLSearchParams({ name })}`, show: showItem, gone: "It no longer exists." },
  machine: {
    path: (name) => `nodes/${encodeURIComponent(name)}/risk`,
    show: showRisk,
    gone: "It is no longer in the cluster.",
  },
};

const panelView = new View({
  path: () => subject && PANELS[subject.kind].path(subject.name),
  show: (answer) => PANELS[subject.kind].show(answer),
  showFailure: (error) => {
    if (!subject) return;
    showPanel({ verdict: error.isGone ? PANELS[subject.kind].gone : `unknown: ${causeOf(error)}`, tone: "warn" });
  },
});

const openPanel = (kind, name) => {
  subject = { kind, name };
  say("detail-title", name);
  showPanel({ verdict: "waiting for the coordinator", tone: "quiet" });
  at("detail").hidden = false;
  at("detail").focus();
  panelView.restart();
};

at("close").addEventListener("click", () => {
  subject = null;
  panelView.cancel();
  at("detail").hidden = true;
});
