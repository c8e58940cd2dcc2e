// Why a machine lends less than usual. Its offer follows its free memory, so it is usually somewhat below the limit.
const lendingWords = (node) => {
  const since = new Date(node.lends_since_ms);
  const isToday = since.toDateString() === new Date().toDateString();
  const when = since.toLocaleString([], isToday ? { timeStyle: "short" } : { dateStyle: "short", timeStyle: "short" });
  return [
    node.lent_bytes < node.lend_bytes_max / 2
      && `reduced from ${size(node.lend_bytes_max)}${node.lends_since_ms ? ` since ${when}` : ""}`,
    node.given_back_bytes && `reclaimed ${size(node.given_back_bytes)}`,
    node.spilled_bytes && `spilled ${size(node.spilled_bytes)} to disk`,
    node.on_battery && "runs on battery",
  ].filter(Boolean).join(", ");
};

const showMachines = () => {
  const sought = at("find").value.trim().toLowerCase();
  const busy = new Map((known.busy || []).map((one) => [one.id, one]));
  const loads = new Map((known.loads || []).map((one) => [one.id, one]));
  const all = known.nodes || [];
  const rows = all.filter((node) => !sought || `${node.id} ${node.address} ${node.status}`.toLowerCase().includes(sought));
  say("machines-count", !all.length ? "none yet: run `weft up` on a machine"
    : rows.length < known.cluster.nodes ? `${count(rows.length)} of ${count(known.cluster.nodes)} shown` : "");
  fill(at("machine-rows"), rows, (node) => node.id, (node) => {
    const traffic = busy.get(node.id);
    const load = loads.get(node.id);
    const back = lendingWords(node);
    return [
      { label: "Name", text: node.id, opens: "machine" },
      { label: "State", text: node.status, tone: node.trouble ? "warn" : TONE[node.status], more: node.trouble },
      { label: "Address", text: node.address || "–" },
      node.lent_bytes ? { label: "Used / lent", text: `${size(node.held_bytes)} of ${size(node.lent_bytes)}`,
        share: Math.min(1, node.held_bytes / node.lent_bytes), more: back }
        : { label: "Used / lent", text: "lends nothing", tone: "quiet", more: back },
      load ? { label: "Load", text: `CPU ${Math.round(load.cpu * 100)}%`, share: load.cpu,
        more: `${size(load.memory_free_bytes)} free` + (load.disk ? `, I/O wait ${Math.round(load.disk * 100)}%` : "") }
        : { label: "Load", text: "–" },
      { label: "Traffic", text: traffic ? `${size(traffic.bytes_per_s)}/s` : "–", number: true },
    ];
  });
};

at("find").addEventListener("input", showMachines);
