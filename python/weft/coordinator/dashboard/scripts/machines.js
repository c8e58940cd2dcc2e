// The table of machines. `verdicts` has those whose failure may lose data, and is null while that is not known.
let verdicts = null;

// Why a machine lends less than usual. Its offer follows its free memory, so it is usually somewhat below the limit.
const lendingWords = (node) => {
  const since = new Date(node.lends_since_ms);
  const isToday = since.toDateString() === new Date().toDateString();
  const when = since.toLocaleString([], isToday ? { timeStyle: "short" } : { dateStyle: "short", timeStyle: "short" });
  const isReduced = node.lent_bytes < node.lend_bytes_max / 2;
  return listed([
    isReduced && `reduced from ${size(node.lend_bytes_max)}${node.lends_since_ms ? ` since ${when}` : ""}`,
    node.given_back_bytes && `reclaimed ${size(node.given_back_bytes)}`,
    node.spilled_bytes && `spilled ${size(node.spilled_bytes)} to disk`,
    node.on_battery && "runs on battery",
  ]);
};

const lentCell = (node) => {
  const cell = { label: "Lent", more: lendingWords(node) };
  if (!node.lent_bytes && !node.held_bytes) return { ...cell, text: "lends nothing", tone: "quiet" };
  const used = `${size(node.held_bytes)} of ${size(node.lent_bytes)} used`;
  const free = node.status === "online" && `${size(Math.max(0, node.lent_bytes - node.held_bytes))} free`;
  return { ...cell, text: listed([used, free]), share: shareOf(node.held_bytes, node.lent_bytes) };
};

const loadCell = (load) => {
  if (!load) return { label: "Load", text: ABSENT };
  const more = load.disk ? `I/O wait ${percent(load.disk)}` : "";
  return { label: "Load", text: `CPU ${percent(load.cpu)}`, share: load.cpu, more };
};

const machineCells = (node) => {
  const traffic = known.busy.find((one) => one.id === node.id);
  const verdict = verdicts === null ? "unknown" : verdicts.get(node.id) ?? "loses nothing";
  return [
    { label: "Name", text: node.id, opens: "machine" },
    { label: "State", text: node.status, tone: node.trouble ? "warn" : toneOf(node.status), more: node.trouble },
    { label: "If it fails", text: verdict, tone: toneOf(verdict) },
    { label: "Address", text: node.address || ABSENT },
    lentCell(node),
    loadCell(known.loads.find((one) => one.id === node.id)),
    { label: "Traffic", text: traffic ? `${size(traffic.bytes_per_s)}/s` : ABSENT, number: true },
  ];
};

const showMachines = () => {
  if (!known.nodes) return;
  const sought = at("find").value.trim().toLowerCase();
  const found = known.nodes.filter((node) => `${node.id} ${node.address} ${node.status}`.toLowerCase().includes(sought));
  const total = known.cluster.nodes;
  if (!total) say("machines-count", "none yet: run `weft up` on a machine");
  else say("machines-count", found.length < total ? `${count(found.length)} of ${count(total)} shown` : "");
  machinePages.show(found.length);
  const page = found.slice(machinePages.offset, machinePages.offset + PAGE_ROWS);
  fill(at("machine-rows"), page, (node) => node.id, machineCells);
};

const machinePages = new Pages("machine-pages", showMachines);

const risksView = new View({
  path: () => "risks",
  show: (risks) => {
    verdicts = new Map(risks.machines.map((risk) => [risk.node_id, risk.verdict]));
    showMachines();
  },
  showFailure: () => {
    verdicts = null;
    showMachines();
  },
});

at("find").addEventListener("input", () => {
  machinePages.offset = 0;
  showMachines();
});
